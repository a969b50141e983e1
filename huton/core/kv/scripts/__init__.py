"""Lua scripts in the state machine: the operation, the store of scripts, and the ``redis`` API that scripts use."""
