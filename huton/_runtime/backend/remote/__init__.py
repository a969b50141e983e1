"""The public API over RPC, and the handlers that serve it on a node."""
