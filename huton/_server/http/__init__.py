"""The HTTP server. h11 implements the protocol, and ``routes`` lists the endpoints."""
