"""The wire formats for peers and clients: frames, handshakes, messages, entries and requests.

Start with ``frames``, and then ``messages`` for peers or ``rpc`` for clients. See also docs/internals/formats.md.
"""
