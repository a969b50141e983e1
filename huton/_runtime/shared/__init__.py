"""The files through which processes share a data directory, and find its node.

Start with ``directory``, which also starts the node's process, ``huton._server.shared.process``. ``handover`` moves the
node to new code or settings.
"""
