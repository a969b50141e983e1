"""Pending reads and writes, from submission to result.

``router`` sends each request to the leader and passes each result back. ``writes`` and ``reads`` track the requests of
this node's callers, and ``forwarded`` tracks those that other members have sent to this node. ``read_your_writes``
delays a result until this node has applied the write.

The ids of a write
------------------

The first three have the type ``RequestId``. They cannot be merged: one attempt can carry many writes, one write can
need many attempts, and the attempt ids of different members collide at the leader.

============  ==============  =========================================================================================
Id            Assigned by     Purpose
============  ==============  =========================================================================================
request id    the driver      Identifies the caller's write, from ``Submit`` to ``Answer``. It never leaves the node.
attempt id    ``writes``      Identifies one attempt to append a write or a batch; a retry gets a new one. It is
                              positive and ascending, so the leader can drop duplicated and late messages.
                              ``ForwardWrites`` and ``WriteAnswers`` carry it.
proposal id   the leader      Identifies an entry in the leader's Raft core. For a local attempt it is the attempt id.
                              For a forwarded one, ``forwarded`` assigns a negative id and maps it back to the sender
                              and its attempt id. 0 marks the leader's maintenance entries, which have no caller.
============  ==============  =========================================================================================

None of these is in the log. There a write is identified by its session and sequence number, which a retry reuses, so
the write takes effect only once (see ``huton.core.replica.sessions``).

The routes of a result
----------------------

The first route to deliver a result completes the write; later results are ignored.

================  =====================================================================  ==============================
Route             When                                                                   Source of the result
================  =====================================================================  ==============================
local apply       This node proposed the entry as the leader and has applied it.         the state machine
leader's reply    This node forwarded the write. The caller gets the result once this    ``WriteAnswers``
                  node has applied the entry too, or after a second.
omitted result    The reply would be too large, so it only has the status ``APPLIED``.   the local session table
                  This node looks the result up once it has applied the entry.
follower commit   This node has committed and applied the entry before the leader's      the local session table
                  reply arrives (see ``huton.core.raft.follower_commit``).
================  =====================================================================  ==============================

A write that gets no result by these routes ends in one of three ways:

* The attempt is rejected or lost. The write is retried, unless the rejection is final, as for a full disk.
* A later write of its session completes first. The local session table then has its result, or shows that it was
  overtaken and will never be applied.
* Its deadline passes or the node stops. The error says whether the write may have taken effect.
"""
