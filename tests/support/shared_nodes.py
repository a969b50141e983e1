"""Open a shared data directory, and find the process that owns it."""

from __future__ import annotations

from pathlib import Path

import huton
from huton._runtime.shared.directory import OWNER_FILE
from tests.support.waiting import DEADLINE_S


def open_directory(path: Path, **settings: object) -> huton.sync.Node:
    return huton.sync.open(path, timeout=DEADLINE_S, request_timeout=DEADLINE_S, view_age_max=DEADLINE_S, **settings)


def make_config(path: Path, *, timeout: float = DEADLINE_S, shared: bool = True) -> huton.Config:
    return huton.Config(name="one", data_dir=path, bind="127.0.0.1:0", expect=1, shared=shared, request_timeout=timeout)


def owner_pid(path: Path) -> int:
    return int((path / OWNER_FILE).read_text())
