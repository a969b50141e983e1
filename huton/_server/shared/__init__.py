"""The background process that runs the node of a shared data directory."""
