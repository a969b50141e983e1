"""Pickles of version 0.3 name these classes by this module."""

from huton.backend.monitoring.status import BackupStatus, MemberReport, MemberStatus, NodeStatus, StatusDetails

__all__ = ["BackupStatus", "MemberReport", "MemberStatus", "NodeStatus", "StatusDetails"]
