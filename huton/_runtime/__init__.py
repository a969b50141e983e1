"""The trio runtime, which connects the core to disks, peers and clients.

Start with ``node.driver``, which passes events to the replica and executes its effects.

    backups, runs    writing and restoring backups; the stored records of task runs
    backend          the operations that the API and the servers share, on a local node or over RPC
    rpc, shared      the native client protocol; the files through which processes share a directory
    node             one running node: its driver, disk, snapshots and peer sockets
    eventloop        the reactor, and the interfaces for clock, network and threads

A package imports only those in the rows below it. ``object_store`` and ``worker_channels`` are in the lowest layer too.
"""
