"""A safety proof of the abstract Raft protocol, for any number of servers, terms and entries.

Read ``protocol.py`` (the actions), then ``invariant.py`` (what is proved), then ``checker.py`` (how Z3 checks it).
"""
