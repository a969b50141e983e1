"""Outgoing messages: delay and batch the ones that no request is waiting for.

Both drivers send peer messages through ``outbox``. To the Raft core, a delay looks like network latency. With the
delays of ``commit_updates`` and ``thrifty``, a lone write on three members takes five messages. Delayed entries leave
with the current commit index. Local reads and watches on a follower lag by the delay.
"""
