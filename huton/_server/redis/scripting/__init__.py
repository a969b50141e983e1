"""The Redis commands for Lua scripts, and built-in implementations of the scripts of well-known libraries."""
