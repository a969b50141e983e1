"""Keep the module names of earlier releases importable. Pickles and running programs contain them.

A process that started with 0.6 lacks this finder. Files at the old paths must not supply it: the process would mix the
classes of two releases, and could get wrong results instead of ``ModuleNotFoundError``.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType

MOVED = {
    "huton._runtime.backend.confirmation": "huton._runtime.backend.interface",
    "huton._runtime.backend.remote.polling": "huton._runtime.backend.remote.connection",
    "huton.access": "huton.core.access",
    "huton.api": "huton._api",
    "huton.api.changes": "huton._runtime.backend.changes",
    "huton.api.collections.no_codec": "huton._api.codecs",
    "huton.api.fencing": "huton._runtime.backend.fencing",
    "huton.api.metrics": "huton._runtime.backend.monitoring.metrics",
    "huton.api.status": "huton._runtime.backend.monitoring.status",
    "huton.archive": "huton.core.archive",
    "huton.backend": "huton._runtime.backend",
    "huton.backend.backup_scheduler": "huton._runtime.backups.scheduler",
    "huton.backend.node_backups": "huton._runtime.backups.service",
    "huton.backend.own_timeline": "huton._runtime.backups.timeline",
    "huton.backend.runs": "huton._runtime.runs.admin",
    "huton.base": "huton._util",
    "huton.base.key_certificates": "huton._util.security.key_certificates",
    "huton.base.keys": "huton._util.security.keys",
    "huton.base.secret_files": "huton._util.security.secret_files",
    "huton.base.tls": "huton._util.security.tls",
    "huton.bootstrap": "huton.core.bootstrap",
    "huton.bridge": "huton._api.bridge",
    "huton.bridge.gates": "huton._api.bridge.limiters",
    "huton.bridge.guesses": "huton._api.bridge.speculation",
    "huton.eventloop": "huton._runtime.eventloop",
    "huton.kv": "huton.core.kv",
    "huton.kv.queues.gate": "huton.core.kv.queues.limiter",
    "huton.lua": "huton.core.lua",
    "huton.node": "huton._runtime.node",
    "huton.node.backups": "huton._runtime.backups",
    "huton.node.backups.object_store": "huton._runtime.object_store",
    "huton.node.backups.online": "huton._runtime.backend.backup_stream",
    "huton.node.backups.restore": "huton._runtime.node.restore",
    "huton.node.core": "huton._runtime.node.local_node",
    "huton.node.lifecycle": "huton._runtime.eventloop.interrupts",
    "huton.owner": "huton._server.shared.process",
    "huton.peers": "huton.core.peers",
    "huton.raft": "huton.core.raft",
    "huton.replica": "huton.core.replica",
    "huton.replica.census": "huton.core.replica.subscriber_count",
    "huton.replica.patience": "huton.core.replica.timeout_extension",
    "huton.rpc": "huton._runtime.rpc",
    "huton.rpc.deployments": "huton._runtime.shared.deployments",
    "huton.rpc.early_launch": "huton._runtime.shared.early_launch",
    "huton.rpc.handover": "huton._runtime.shared.handover",
    "huton.rpc.legacy": "huton._runtime.shared.legacy",
    "huton.rpc.shared_config": "huton._runtime.shared.config",
    "huton.rpc.shared_directory": "huton._runtime.shared.directory",
    "huton.runs": "huton._runtime.runs",
    "huton.runs.announcements": "huton._runtime.worker_channels",
    "huton.runs.gates": "huton._runtime.runs.limiters",
    "huton.runs.limits": "huton._runtime.runs.legacy_limits",
    "huton.server": "huton._server",
    "huton.server.shared_handover": "huton._server.shared.handover",
    "huton.server.shared_process": "huton._server.shared.process",
    "huton.server.shared_watchdog": "huton._server.shared.watchdog",
    "huton.server.tls_reload": "huton._runtime.node.tls_reload",
    "huton.statemachine": "huton.core.statemachine",
    "huton.storage": "huton._lmdb",
    "huton.storage.checkpoint_batch": "huton.core.storage.checkpoint_batch",
    "huton.storage.interface": "huton.core.storage.interface",
    "huton.storage.invariants": "huton.core.storage.invariants",
    "huton.storage.layout": "huton.core.storage.layout",
    "huton.storage.lmdb": "huton._lmdb.storage",
    "huton.storage.lmdb_env": "huton._lmdb.env",
    "huton.storage.lmdb_filter": "huton._lmdb.filter",
    "huton.storage.lmdb_log": "huton._lmdb.log",
    "huton.storage.lmdb_map": "huton._lmdb.map",
    "huton.storage.lmdb_pages": "huton._lmdb.pages",
    "huton.storage.lmdb_reads": "huton._lmdb.reads",
    "huton.storage.lmdb_state": "huton._lmdb.state",
    "huton.storage.lmdb_verify": "huton._lmdb.verify",
    "huton.storage.long_keys": "huton.core.storage.long_keys",
    "huton.storage.memory": "huton.core.storage.memory",
    "huton.storage.overlay": "huton.core.storage.overlay",
    "huton.storage.records": "huton.core.storage.records",
    "huton.storage.sorted_keys": "huton.core.storage.sorted_keys",
    "huton.system": "huton._util.system",
    "huton.tasks.application": "huton.tasks._worker.application",
    "huton.tasks.attempt": "huton.tasks._calls.attempt",
    "huton.tasks.blocks": "huton.tasks._workflows.blocks",
    "huton.tasks.branches": "huton.tasks._workflows.branches",
    "huton.tasks.command": "huton.tasks._worker.command",
    "huton.tasks.connection": "huton.tasks._calls.connection",
    "huton.tasks.deadlocks": "huton.tasks._calls.deadlocks",
    "huton.tasks.endings": "huton.tasks._workflows.outcomes",
    "huton.tasks.enqueues": "huton.tasks._workflows.enqueues",
    "huton.tasks.execution": "huton.tasks._worker.execution",
    "huton.tasks.frontiers": "huton.tasks._workflows.replay_positions",
    "huton.tasks.functions": "huton.tasks._calls.functions",
    "huton.tasks.history": "huton.tasks._workflows.history",
    "huton.tasks.journal": "huton.tasks._calls.replay_log",
    "huton.tasks.loops": "huton.tasks._calls.loops",
    "huton.tasks.overruns": "huton.tasks._calls.overruns",
    "huton.tasks.points": "huton.tasks._workflows.timeout_snapshots",
    "huton.tasks.presence": "huton.tasks._worker.presence",
    "huton.tasks.processes": "huton.tasks._worker.processes",
    "huton.tasks.rates": "huton.tasks._worker.rates",
    "huton.tasks.refiling": "huton.tasks._worker.migration",
    "huton.tasks.registered": "huton.tasks._worker.registered",
    "huton.tasks.reloader": "huton.tasks._worker.reloader",
    "huton.tasks.replay": "huton.tasks._replay",
    "huton.tasks.retries": "huton.tasks._calls.retries",
    "huton.tasks.runtimes": "huton.tasks._calls.runtimes",
    "huton.tasks.schedules": "huton.tasks._worker.schedules",
    "huton.tasks.steps": "huton.tasks._workflows.steps",
    "huton.tasks.subtasks": "huton.tasks._calls.subtasks",
    "huton.tasks.supervisor": "huton.tasks._calls.supervisor",
    "huton.tasks.timeouts": "huton.tasks._workflows.timeouts",
    "huton.tasks.unfollowed": "huton.tasks._workflows.unfollowed",
    "huton.tasks.unwinding": "huton.tasks._calls.unwinding",
    "huton.tasks.upkeep": "huton.tasks._worker.maintenance",
    "huton.tasks.values": "huton.tasks._calls.values",
    "huton.tasks.worker": "huton.tasks._worker.worker",
    "huton.testing.cooperative_thread": "huton.testing.runtime.cooperative_thread",
    "huton.testing.progress": "huton.testing.search.progress",
    "huton.wire": "huton.core.wire",
    "huton.wire.census": "huton.core.wire.subscriber_count",
}
"""Maps each old name to the new one. The longest matching prefix applies."""


def new_name(name: str) -> str | None:
    """Return the current name of the module *name*, or None if it has not moved."""
    if (new := MOVED.get(name)) or "." not in name:
        return new
    package, _, module = name.rpartition(".")
    return (new := new_name(package)) and f"{new}.{module}"


class OldNames:
    """The finder and loader that make each old name an alias of the new module.

    It comes first in ``sys.meta_path``. An upgrade can leave an old package's ``__pycache__`` behind, and Python's own
    finder would take the folder for a namespace package.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith("huton.") or (new := new_name(name)) is None:
            return None
        # Python holds its global import lock, so an import could deadlock. Without a row, the new parent is loaded.
        if name not in MOVED and find_spec(new) is None:
            return None
        return ModuleSpec(name, self, loader_state=new)  # type: ignore[arg-type]  # importlib.abc is slow to import

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return a module that forwards to the new one. Another thread may see it before ``exec_module`` has run."""
        new, old = import_module(spec.loader_state), ModuleType(spec.name)

        def forward(name: str) -> object:
            return import_module(moved) if (moved := f"{spec.name}.{name}") in MOVED else getattr(new, name)

        vars(old).update(__doc__=new.__doc__, __getattr__=forward, __dir__=lambda: dir(new))
        if hasattr(new, "__path__"):
            old.__path__ = spec.submodule_search_locations = []  # Only this finder may load the package's modules.
        return old

    def exec_module(self, old: ModuleType) -> None:
        # A package keeps its forwarding module, because its modules may have moved to several packages.
        if not hasattr(old, "__path__"):
            sys.modules[old.__name__] = import_module(str(new_name(old.__name__)))

    def get_code(self, name: str) -> CodeType:
        """Return the code that ``python -m`` runs. No module that has moved does anything as a script."""
        return compile(f"import {new_name(name)}", name, "exec")


sys.meta_path.insert(0, OldNames())
