"""Import paths and entry points that were documented in a release keep working."""

from __future__ import annotations

import inspect
import pickle
from importlib import import_module
from importlib.util import find_spec
from typing import get_type_hints

import pytest

IMPORTS = {
    "huton.aio": ("open_node", "connect", "Node", "Bucket"),
    "huton.sync": ("open_node", "connect", "Node", "Bucket"),
    "huton.errors": ("HutonError", "NoLeader", "OutcomeUnknown"),
    "huton.config": ("Config", "Address", "Tls", "load_tls", "expand_home"),
    "huton.testing": ("simulate",),
    "huton.testing.machine": (),
    "huton.testing.strategies": (),
    "huton.fixtures": (),
    "huton.cli": ("main",),
    "huton.owner": ("main",),
    "huton.raft.effects": ("Persist",),
    "huton.raft.events": ("Persisted", "Timeout"),
    "huton.raft.types": ("Configuration", "Member", "NodeId"),
    "huton.replica": ("Replica", "Submit"),
    "huton.storage.interface": ("Birth", "Identity"),
    "huton.storage.memory": ("MemoryStorage",),
    "huton.statemachine": ("StateMachine",),
}


@pytest.mark.parametrize("module", IMPORTS)
def test_released_names_can_be_imported(module: str) -> None:
    """A name that is moved or renamed leaves an alias."""
    imported = import_module(module)

    assert [name for name in IMPORTS[module] if not hasattr(imported, name)] == []


@pytest.mark.parametrize("module", ["huton.__main__", "huton.sim.__main__", "huton.cli.demo"])
def test_released_entry_points_exist(module: str) -> None:
    """Scripts and other versions of huton start these with ``python -m``."""
    assert find_spec(module) is not None


PUBLIC_MODULES = ("huton", "huton.aio", "huton.sync", "huton.config", "huton.errors", "huton.testing")


@pytest.mark.parametrize("module", PUBLIC_MODULES)
def test_public_classes_report_a_public_module(module: str) -> None:
    """A class that is defined elsewhere needs the decorator ``huton._util.public.public``."""
    imported = import_module(module)
    for cls in filter(inspect.isclass, [getattr(imported, name) for name in imported.__all__]):
        assert cls.__module__ in PUBLIC_MODULES, cls
        assert pickle.loads(pickle.dumps(cls)) is cls
        get_type_hints(cls)
