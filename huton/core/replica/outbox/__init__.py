"""Outgoing messages: delay and batch the ones that no request is waiting for."""
