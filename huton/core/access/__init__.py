"""Named credentials, and the policy that decides what each one may do. No network I/O."""
