"""Serve WSGI and ASGI applications on simulated members."""
