"""The support code of ``huton.aio`` and ``huton.sync``: a trio thread, and calls into it from asyncio and threads."""
