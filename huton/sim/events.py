"""The named events of a simulation run. Fault triggers, coverage reports and traces all use these names.

Any of these events can trigger a fault, and traces print their names. A campaign (a series of runs) must produce every
event at least once.

``EVENTS`` has two groups. The first lists actions of one member. The second lists rare cluster-wide situations, which
``huton/sim/checks/coverage.py`` detects so that a campaign can show that it has tested them. The actions of the TLA+
specifications in ``specs/`` are separate: they are finer-grained, and are named after the Raft core's functions.
"""

from __future__ import annotations

from typing import Final

SITUATIONS: Final = {
    # ---- damaged data
    "record_damaged": "copies of a member's records were flipped, torn and misdirected",
    "state_repaired": "a copy of a member's state lost records and was repaired",
    "disputed": "a member found that its state differs from another, and no majority had decided",
    # ---- duplicates in elections
    "vote_request_repeated": "a member received the same RequestVote again in that term",
    "vote_repeated": "a candidate that still lacked a quorum received the same vote again",
    "vote_from_old_term": "a candidate received a vote for an earlier term",
    "pre_vote_from_old_term": "a pre-candidate received a pre-vote for an earlier term",
    "handover_from_old_term": "a member received TimeoutNow from an earlier term",
    "ack_from_old_term": "a leader received an acknowledgement from an earlier term",
    # ---- snapshots that overlap other changes
    "snapshot_from_old_term": "a snapshot arrived from the leader of an earlier term",
    "snapshot_redundant": "a snapshot arrived at a member that already had its entries",
    "snapshot_changed_members": "a snapshot replaced a member's configuration",
    "snapshot_met_write": "a member began to restore a snapshot while its disk was busy",
    "restore_met_election": "a member that was restoring a snapshot received RequestVote",
    "restore_met_entries": "a member that was restoring a snapshot received entries",
    # ---- retries across nodes
    "retried_while_open": "a member forwarded a write again while an earlier attempt was open",
    "retried_at_other_member": "two members forwarded the same write of a remote client",
    "forwarded_to_old_term": "a forwarded write reached a process that was not last the leader of its term",
    "answer_for_old_process": "a process received an answer to a request of its predecessor",
    # ---- indexes
    "index_step": "a member was the first to apply a step of an index's build",
    # ---- restored clusters
    "workloads_inherited": "a restored or recovered cluster served the workloads of the original cluster",
}
"""The rare events that runs with the option ``thorough`` count. A long campaign of the default mix needs them all."""

EVENTS: Final = {
    "pre_campaigned": "a node sent PreVote",
    "campaigned": "a node sent RequestVote",
    "vote_granted": "a node sent a granted RequestVoteReply",
    "became_leader": "a node won an election",
    "stepped_down": "a leader became a follower",
    "append_sent": "a leader sent entries",
    "append_acked": "a follower acknowledged entries",
    "append_rejected": "a follower's log did not match",
    "truncated": "a follower replaced a conflicting tail of its log",
    "committed": "a leader's commit index advanced",
    "before_sync": "a log write started",
    "after_sync": "a log write was synced",
    "sole_write_begun": "the only member started to write an entry that it commits in one step",
    "write_deferred": "a write was deferred because the disk was full",
    "storage_full": "a write failed with StorageFull",
    "write_answered": "a write returned a result",
    "outcome_unknown": "a write failed with OutcomeUnknown",
    "session_expired": "a write failed with SessionExpired",
    "forwarded": "a follower forwarded writes to a leader",
    "read_served": "a linearizable read was served",
    "log_read": "entries were read back from storage",
    "checkpoint_begun": "a checkpoint started",
    "checkpoint_done": "a checkpoint became durable",
    "compacted": "a member compacted its log",
    "snapshot_chunk": "a leader sent a snapshot chunk",
    "snapshot_arrived": "a complete snapshot arrived",
    "snapshot_broken": "a snapshot transfer was interrupted or refused",
    "snapshot_restored": "a member replaced its log and state with a snapshot",
    "crashed": "a process crashed",
    "link_lost": "a member detected a crashed peer or a broken link",
    "lost_unsynced": "a crash lost unsynced writes",
    "restarted": "a process restarted",
    "damage_found": "a disk record or a message failed its checksum",
    "message_refused": "a member ignored a message that no correct peer would send",
    "member_lost": "a member was permanently lost because its disk is gone or corrupt",
    "version_raised": "a leader raised the cluster's data format version",
    "change_begun": "a leader started to confirm the quorums for a change of voters",
    "voters_changed": "a leader added or removed a voter",
    "taken_in": "a leader added a member",
    "removed": "a member learned that it was removed",
    "handover_begun": "a leader started a leadership transfer",
    "handed_over": "a leader told the target of a leadership transfer to campaign",
    "left_ill": "the cluster healed, but this member stays faulty",
    # ---- cluster-wide situations
    "joint_entered": "the cluster entered a joint configuration",
    "challenged": "a node requested votes while another node was leader",
    "two_leaders": "a node won an election while another node still considered itself leader",
    "everybody_down": "the last running process crashed",
    "elected_ahead": "a leader was elected with uncommitted entries",
    "elected_late": "a leader was elected for a term that other nodes had already left",
    "repeated": "a write appeared twice in the log and was applied once",
    **SITUATIONS,
}
"""The description of each event, by name."""

TRIGGER_GAP_MAX: Final = {
    "campaigned": 3,
    "vote_granted": 3,
    "became_leader": 2,
    "stepped_down": 2,
    "append_sent": 300,
    "append_acked": 300,
    "append_rejected": 10,
    "truncated": 2,
    "committed": 200,
    "before_sync": 300,
    "after_sync": 300,
    "write_answered": 100,
    "read_served": 100,
    "forwarded": 100,
    "checkpoint_begun": 5,
    "checkpoint_done": 5,
    "compacted": 8,
    "snapshot_chunk": 6,
    "snapshot_arrived": 2,
    "snapshot_restored": 2,
    "restarted": 3,
    "challenged": 3,
    "two_leaders": 1,
    "version_raised": 1,
    "voters_changed": 1,
    "taken_in": 1,
    "handed_over": 1,
    "elected_ahead": 1,
}
"""The events that can trigger generated faults, each with the maximum gap between two faults that it triggers.

A gap of n means that the event occurs n times from one fault to the next. Triggers are needed because faults that start
at random times would rarely hit the short windows that follow these events. A fault template can also name any
other event, for which the gap is 1.
"""
