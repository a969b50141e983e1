"""The native client protocol: client, server, and the files through which processes share a data directory."""
