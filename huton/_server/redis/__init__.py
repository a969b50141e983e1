"""The Redis server. The ``commands`` package implements the commands, and ``command_table`` looks them up."""
