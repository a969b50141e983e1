"""Lua scripts that increment a counter."""

from __future__ import annotations

INCR_IF_PRESENT = """
                    local exists = redis.call('EXISTS', KEYS[1])
                    if (exists == 1) then
                        return redis.call('INCRBY', KEYS[1], ARGV[1])
                    else return false end
                    """
INCR = """
                    return redis.call('INCRBY', KEYS[1], ARGV[1])
                    """
"""The two increment scripts of django-redis."""
