"""Continuous backup: an *archive* of one cluster's committed log entries, and of states from which to replay them.

The modules do no I/O of their own, so the simulator runs them too.
"""
