"""Replicated work queues: their state, their commands and their reads."""
