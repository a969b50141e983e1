"""The table of Redis commands, with their arguments and replies."""
