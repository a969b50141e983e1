"""The trio runtime of one node: the replica driver, disk I/O and connections to the other members."""
