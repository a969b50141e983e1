"""The key-value state machine: buckets of ordered keys with revisions. It does not depend on Raft."""
