"""Restore on start in the default mode, with several programs and real node processes.

``tests/guarantees/shared_directory`` searches such histories on virtual time, where no process really starts or exits.
"""

from __future__ import annotations

import shutil
from random import Random

import pytest

import huton
from tests.support.waiting import DEADLINE_S, sleep_at_least, wait_until
from tests.system.web_servers.server import wait_for_node_exit

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


class Container:
    """Applications have restore on start, and scripts open the directory by its path alone.

    Attributes:
        keys: the acknowledged writes. A close that promises so has put them all in the backups.
        is_restored: whether an application has opened the disk.
        is_protected: whether an application has started the node.
    """

    def __init__(self, root, log_interval, caplog):
        self.root, self.random, self.caplog = root, Random(0), caplog
        self.data, self.backups = root / "data", root / "backups"
        self.backups.mkdir()
        self.settings = {"restore": self.backups, "backup_dir": self.backups, "backup_log_interval": log_interval}
        self.programs, self.applications, self.writers, self.keys = [], [], [], set()
        self.is_restored = self.is_protected = False

    def take(self, steps):
        try:
            for step in steps.split():
                print(step)
                getattr(self, step)()
        finally:
            for node in self.programs:
                node.close()

    def _open(self, **settings):
        if not self.programs:
            self.is_protected = bool(settings)
            self.caplog.clear()
        node = huton.sync.open(self.data, request_timeout=DEADLINE_S, **settings)
        self.programs.append(node)
        return node

    def open_script(self):
        self._open()

    def open_application(self):
        try:
            self.applications.append(node := self._open(**self.settings))
        except huton.ConfigError:
            assert (self.is_restored, bool(self.programs)) == (False, True), "only a skipped restore is refused"
            assert any(self.backups.iterdir()), "an empty directory has nothing to restore"
            return
        self.is_restored = True
        assert set(node.bucket("keys").keys()) == self.keys, "an application sees every write"

    def write(self):
        if self.programs and self.is_restored:
            self.writers.append(node := self.random.choice(self.programs))
            node.bucket("keys").set(key := b"%d" % len(self.keys), b"")
            self.keys.add(key)

    def wait(self):
        sleep_at_least(11)  # Longer than the node waits before any handover.

    def close_first(self):
        self.close(0)

    def close(self, index=None):
        """The container may end as soon as a program has closed."""
        if not self.programs:
            return
        node = self.programs.pop(self.random.randrange(len(self.programs)) if index is None else index)
        node.close()
        is_promised = node in self.applications or (node in self.writers and self.is_protected)
        is_told = any(
            phrase in self.caplog.text for phrase in ("no final backup", "backup_dir: ignoring", "no longer has")
        )
        if is_promised and not is_told:
            assert self._restore() == self.keys, "a graceful stop loses nothing, or says so"
        assert not (is_told and self.is_protected), "a node keeps restore on start"

    def _restore(self):
        shutil.rmtree(copy := self.root / "copy", ignore_errors=True)
        wait_until(lambda: shutil.copytree(self.backups, copy / "backups", dirs_exist_ok=True), ignoring=OSError)
        settings = self.settings | dict.fromkeys(["restore", "backup_dir"], copy / "backups")
        with huton.sync.open(copy / "data", shared=False, request_timeout=DEADLINE_S, **settings) as node:
            return set(node.bucket("keys").keys())

    def replace(self):
        while self.programs:
            self.close()
        if self.is_restored:
            wait_for_node_exit(self.data)
            if self._restore() != self.keys:  # A script has written on its own.
                self.open_application()
                self.close()
            shutil.rmtree(self.data)
            self.is_restored = False


def check_history(tmp_path, caplog, steps, log_interval):
    container = Container(tmp_path, log_interval, caplog)
    container.take(steps)
    return container


@pytest.mark.parametrize(
    ("steps", "log_interval"),
    [
        ("open_application open_script write close_first write close", 30),
        ("open_application open_application write close write close", None),
        ("open_application write replace open_script open_application close open_application", 30),
        ("open_application open_script close_first wait write close", 30),
    ],
)
def test_history_keeps_each_promise(steps, log_interval, tmp_path, caplog):
    assert check_history(tmp_path, caplog, steps, log_interval).keys
