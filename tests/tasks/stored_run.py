"""The records of one run, for tests of the parts of a replay."""

from __future__ import annotations

import huton
from huton._runtime.runs.records import State, Step
from huton._runtime.runs.store import RunStore
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._workflows.history import History
from tests.tasks.in_memory import Memory

ID = "run"


class StoredRun:
    """A running workflow. *attempt*, *history* and *log* belong to its latest replay."""

    def __init__(self):
        self.node = Memory()
        self.bucket = self.node.bucket("tasks")
        self.change(lambda store: store.save(ID, None, State(status="RUNNING")))
        self.replay()

    def change(self, change):
        return self.node.transact(lambda it: change(RunStore(it, "tasks", 0)))

    def save(self, kind, name, at=1, **fields):
        step = Step(kind=kind, name=name, at=at, **fields)
        self.change(lambda store: store.save_step(ID, step))
        self.history.add(self.bucket.scan(ID))
        return step

    def delete(self, step):
        self.change(lambda store: store.delete_step(ID, step))

    def commit(self):
        """Save the replay log, and return the run's state."""
        state = self.change(lambda store: self.log.save(store, store.state(ID)))
        self.log.saved_changes = self.log.changes
        return state

    def replay(self):
        """Begin another replay, and return its log."""
        self.attempt = Attempt(None, ID, huton.JobToken(b"queue", 0, 0))
        self.history = History(self.bucket.scan(ID))
        self.log = ReplayLog(ID, self.history.find)
        return self.log

    def commit_and_replay(self):
        self.commit()
        return self.replay()
