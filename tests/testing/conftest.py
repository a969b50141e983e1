"""Skip ``project``, a separate sample project that nox runs; see ``nox -l``."""

collect_ignore = ["project"]
