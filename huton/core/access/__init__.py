"""Named credentials (``credentials``), and the policy that decides what each one may do (``policy``)."""
