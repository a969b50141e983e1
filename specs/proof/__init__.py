"""A safety proof of the abstract Raft protocol, for any number of servers, terms, entries and changes of voters.

Read ``protocol.py`` (the actions), then ``invariant.py`` and ``theorems.py`` (what is proved), then ``checker.py`` (how
Z3 checks it). ``reads.py`` and ``sessions.py`` prove the protocols on top of it.
"""
