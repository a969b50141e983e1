"""Let other processes on this machine read a node's state directly; see docs/reference/reads.md.

The node writes each change to ``shared.changes`` before it acknowledges that change (``publisher``, ``layout``). At
each read, another process copies the new changes into a dict (``huton._runtime.rpc.mapped_reader``). It looks up other
keys in the last checkpoint (``tree``). After each checkpoint, both sides drop the changes that it contains. The node
never waits for a reader. ``closed`` reads a directory that no node has open.
"""
