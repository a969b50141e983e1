"""Client sessions, which make a retried write take effect exactly once."""
