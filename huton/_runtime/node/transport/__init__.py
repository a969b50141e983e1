"""Sockets to the other members: listening, dialing, handshakes and framing."""
