"""The trio runtime, which connects the core to disks, peers and clients."""
