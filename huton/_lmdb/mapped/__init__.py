"""Let other processes on this machine read a node's state directly; see docs/internals/architecture.md."""
