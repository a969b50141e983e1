"""The pure core: events go in, and effects come out. Nothing in this package performs I/O.

Start with ``replica.replica``, which combines the parts of one member. ``huton._runtime`` drives it on trio, and
``huton.sim`` on a simulator. The public part is what docs/guide/raft.md uses.

    archive, access      continuous backup; named credentials and their policy
    bootstrap, peers     forming and joining a cluster; connections between members
    replica              one member: Raft, a state machine, pending requests and autopilot
    storage, wire        the storage interface; the formats of messages
    raft, kv             consensus; the key-value state machine
    statemachine, lua    the protocols of state machines; the interpreter for scripts

A package imports only those in the rows below it.
"""
