"""Project conventions that no linter checks: determinism, imports, mypyc pitfalls, exports and file layout.

Each rule is a function that finds violations in source code, and is itself tested on good and bad snippets.
"""

from __future__ import annotations

import ast
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter
from importlib import metadata
from pathlib import Path
from typing import Final, TypeGuard, get_origin

import pytest

import huton
from tests.repository.source_rules import MODULES, PACKAGE, ROOT, offences_in, parse, position
from tests.support.files import find_files

IO_MODULES: Final = (
    # The simulator has its own storage.
    *("_lmdb/storage.py", "_lmdb/directory.py", "_lmdb/borrowing.py", "_lmdb/map.py"),
    "_lmdb/mapped/closed.py",
    # Configuration and system access: the simulator uses only their types.
    *(
        "_runtime/backend/interface.py",
        "config.py",
        "_util/security/tls.py",
        "_runtime/eventloop/env.py",
        "_util/user_files.py",
        "_util/cli_output.py",
    ),
    *("_util/settings_table.py", "_util/durations.py", "_util/version.py", "_util/exception_groups.py"),
    *(f"_util/system/{path.name}" for path in find_files(PACKAGE / "_util/system", "*.py")),
    *("_util/object_url.py", "_util/security/keys.py", "_util/security/secret_files.py"),
    # The socket code for Redis and HTTP clients: again only the types are used.
    *(
        "_server/common/lingering_close.py",
        "_server/common/listener.py",
        "_server/common/request_budget.py",
        "_server/common/reply_budget.py",
    ),
    *("_server/redis/client_io.py", "_server/redis/server.py"),
    # ``Bucket`` imports these for ``watch`` and ``mirror``, which the simulator does not call.
    *(
        "_api/watch.py",
        "_api/mirror.py",
        "_api/codecs.py",
        "_api/interrupt_cleanup.py",
        "_runtime/backend/simulation_hook.py",
    ),
    *(
        "_api/values/pydantic_models.py",
        "_api/values/waivers.py",
        "_util/fork_safety.py",
        "_runtime/eventloop/thread_guard.py",
    ),
    # ``Queue`` and ``Transaction`` import these for their trio tasks and codecs, which the simulator does not run.
    *(
        "_runtime/backend/blocking.py",
        "_api/coded_bucket.py",
        "_runtime/backend/leases/lock_tasks.py",
        "_runtime/backend/write_behind.py",
        "_runtime/eventloop/wakeup.py",
        "_runtime/eventloop/interrupts.py",
        "_runtime/node/logs/errors.py",
    ),
    *("_api/queues/consumer.py", "_api/queues/periodic.py", "_api/queues/slots.py", "_api/queues/worker.py"),
    # The simulator uses ``Job`` and ``ending_after``, but not the block and the waits that need trio.
    *("_api/queues/job.py", "_api/queues/failures.py", "_api/queues/child_signals.py"),
    # The simulator has its own pacer, and uses only ``DirectRunner``, so it needs neither the clock nor the threads.
    *("_util/pacing.py", "_runtime/eventloop/slices.py"),
    # Only ``create_index`` needs trio, to wait for a build. ``datetime`` and ``uuid`` supply the types of fields.
    "_api/indexes.py",
    # These use ``uuid`` only as the type of keys.
    *("_util/signatures.py", "_util/tuples.py"),
    # Its lock only separates the whole runs of different threads.
    "sim/limits.py",
    # These modules use ``datetime.timedelta``, which is not a clock.
    "_runtime/backend/ttl.py",
    "_api/arguments.py",
    # These use ``datetime`` only to format and parse given times.
    *("core/archive/catalog.py", "core/archive/lineage.py"),
)

SIMULATED: Final = sorted(
    path
    for place in (
        *(
            "core/raft",
            "core/kv",
            "core/replica",
            "core/peers",
            "core/bootstrap",
            "core/wire",
            "sim",
            "_lmdb",
            "core/storage",
            "core/access",
            "core/archive",
            "core/lua",
        ),
        *(
            "_server/redis",
            "_server/common",
            "_runtime/rpc/client_protocol.py",
            "_runtime/rpc/server_protocol.py",
            "_runtime/rpc/errors.py",
        ),
        *(
            "_runtime/rpc/failover.py",
            "_runtime/rpc/handshake.py",
            "_runtime/rpc/known_members.py",
            "_runtime/backend/transactions/read_set.py",
        ),
        *(
            "_api/collections",
            "_runtime/backend/waiting/message_cursor.py",
            "_runtime/backend/transactions/pending_operations.py",
            "_api/publishing.py",
        ),
        *("_runtime/backend/waiting/waiters.py", "_api/transactions.py", "_api/queues/arguments.py"),
        *(
            "_runtime/backend/leases/job_ledger.py",
            "_api/queues/queue.py",
            "_api/queues/status.py",
            "_runtime/backend/waiting/group_waiter.py",
            "_runtime/backend/waiting/job_waiter.py",
        ),
        *("_api/queues/transaction_queue.py", "_runtime/backend/subscriber_counts.py", "_runtime/worker_channels.py"),
        *(
            "core/statemachine/context.py",
            "core/statemachine/protocols.py",
            "_util/address.py",
            "_util/declined.py",
            "_util/lazy_exports.py",
            "_util/log_limiter.py",
            "_util/public.py",
            "_util/stored_patches.py",
            "_util/text.py",
            "errors.py",
            "_moved.py",
            "_runtime/backend/changes.py",
            "_runtime/backend/waiting/watch_cursor.py",
            "_runtime/backend/submit.py",
            "_api/bucket.py",
            "_api/bucket_base.py",
            "_api/paging.py",
            "_api/ranges.py",
            "_api/bucket_view.py",
            "_api/bypass.py",
            "_api/iteration.py",
            "_runtime/backend/key_conditions.py",
            "_api/transaction_bucket.py",
            "_runtime/backend/replica_backend.py",
            "_runtime/backend/monitoring/metrics.py",
            "_api/rate_limits.py",
            "_runtime/backend/restricted.py",
            "_runtime/backend/monitoring/status.py",
            "_runtime/backend/monitoring/connection_stats.py",
            "_runtime/backend/leases/lock_lease.py",
            "_runtime/backend/fencing.py",
            "_runtime/backend/transactions/index_lookups.py",
            "_runtime/backend/transactions/recent_changes.py",
            "_runtime/backend/transactions/tracked_entries.py",
            "_runtime/backend/transactions/transaction_buffer.py",
            "_runtime/eventloop/coroutines.py",
        ),
    )
    for path in find_files(PACKAGE, place if place.endswith(".py") else f"{place}/**/*.py")
    if path.relative_to(PACKAGE).as_posix() not in IO_MODULES
)
"""The simulator's files, and all files that it runs."""


def names(paths: Sequence[Path]) -> list[str]:
    """Return paths relative to the root of the repository."""
    return [path.relative_to(ROOT).as_posix() for path in paths]


# ---------------------------------------------------------------- determinism

NONDETERMINISTIC_MODULES: Final = (
    "time",
    "datetime",
    "random",
    "secrets",
    "uuid",
    "trio",
    "asyncio",
    "threading",
    "socket",
)
"""Modules whose results do not depend on the seed."""

NONDETERMINISTIC_NAMES: Final = (
    "os.urandom",
    "os.getrandom",
    "os.getpid",
    "os.times",
    "os.listdir",
    "os.scandir",
)
"""Nondeterministic functions in modules that are otherwise allowed."""

ORDER_INSENSITIVE: Final = ("sorted", "len", "set", "frozenset", "any", "all", "min", "max", "sum", "bool")
"""Functions that may take a set, because their result does not depend on its order. (Sums here are of integers.)"""


ORDER_SENSITIVE: Final = (
    *("list", "tuple", "iter", "next", "enumerate", "map", "filter", "zip", "reversed", "dict"),
    *("deque", "Counter", "islice", "chain", "cycle", "accumulate", "product"),
)


def nondeterministic_imports(tree: ast.AST) -> Iterator[str]:
    """Yield uses of clocks, randomness and runtimes. Simulated code receives time and randomness as arguments."""
    for node in ast.walk(tree):
        found: list[str] = []
        if isinstance(node, ast.Import):
            found = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            found = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            found = [name for name in NONDETERMINISTIC_NAMES if name == f"{node.value.id}.{node.attr}"]
        for name in found:
            if name.partition(".")[0] in NONDETERMINISTIC_MODULES or name in NONDETERMINISTIC_NAMES:
                yield f"{position(node)}: {name}"


def identities(tree: ast.AST) -> Iterator[str]:
    """Yield calls of ``id()`` and ``hash()``, whose results differ between processes."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in ("id", "hash"):
            yield f"{position(node)}: {node.func.id}()"


def set_orders(tree: ast.AST) -> Iterator[str]:
    """Yield iterations over a set, unless the order cannot affect the result, as in ``sorted()``."""
    *functions, outside = scopes_of(tree)
    # Attributes are declared in class bodies or assigned in functions, and are visible in every scope.
    declared = set_names(outside)
    attributes = {name for name in set_names(ast.walk(tree)) if name.startswith(".")}
    everywhere = declared | {f".{name}" for name in declared} | attributes
    for scope in (*functions, outside):
        yield from set_orders_in(scope, everywhere | set_names(scope))


def scopes_of(tree: ast.AST) -> Iterator[list[ast.AST]]:
    """Yield the nodes of each outermost function, then the remaining nodes. A name has one meaning per scope."""
    outside: list[ast.AST] = []
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield list(ast.walk(node))
        else:
            outside.append(node)
            waiting.extend(ast.iter_child_nodes(node))
    yield outside


def set_orders_in(scope: Sequence[ast.AST], known: set[str]) -> Iterator[str]:
    """Yield the places where *scope* depends on the order of a set. *known* holds the names of sets."""
    harmless = {
        id(argument)
        for node in scope
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in ORDER_INSENSITIVE
        for argument in node.args
    }
    for node in scope:
        iterated: list[ast.expr] = []
        if isinstance(node, (ast.For, ast.AsyncFor)):
            iterated = [node.iter]
        elif isinstance(node, (ast.ListComp, ast.DictComp, ast.GeneratorExp)) and id(node) not in harmless:
            iterated = [generator.iter for generator in node.generators]
        elif isinstance(node, ast.Call):
            iterated = list(ordered_arguments(node, known))
        elif isinstance(node, (ast.Starred, ast.YieldFrom)) or unpacks(node):
            iterated = [node.value]
        for expression in iterated:
            if is_set(expression, known):
                yield f"{position(node)}: {ast.unparse(expression)}"


def unpacks(node: ast.AST) -> TypeGuard[ast.Assign]:
    return isinstance(node, ast.Assign) and any(isinstance(target, (ast.Tuple, ast.List)) for target in node.targets)


def ordered_arguments(node: ast.Call, known: set[str]) -> Iterator[ast.expr]:
    """Yield the expressions that the call *node* iterates over in order."""
    if isinstance(node.func, ast.Name) and node.func.id in ORDER_SENSITIVE:
        yield from node.args
    elif isinstance(node.func, ast.Attribute):
        if node.func.attr in ("join", "extend", "fromkeys", "from_iterable"):
            yield from node.args
        elif node.func.attr == "pop" and not node.args and is_set(node.func.value, known):
            yield node.func.value


def is_set(node: ast.expr, known: set[str]) -> bool:
    """Return whether *node* is definitely a set."""
    match node:
        case ast.Set() | ast.SetComp():
            return True
        case ast.Call(func=ast.Name(id="set" | "frozenset")):
            return True
        case ast.Call(func=ast.Attribute(value=value, attr=attr)):
            return attr in ("union", "intersection", "difference", "symmetric_difference", "copy") and is_set(
                value, known
            )
        case ast.BinOp(left=left, op=ast.BitOr() | ast.BitAnd() | ast.BitXor() | ast.Sub(), right=right):
            return is_set(left, known) or is_set(right, known)
        case ast.IfExp(body=body, orelse=orelse):
            return is_set(body, known) or is_set(orelse, known)
        case ast.Name(id=name):
            return name in known
        case ast.Attribute(attr=name):
            return f".{name}" in known
    return False


def set_names(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the names that *nodes* declare as sets. Attribute names get a leading dot."""
    known: set[str] = set()
    for node in nodes:
        targets: list[ast.expr | ast.arg] = []
        if isinstance(node, ast.AnnAssign) and is_set_type(node.annotation):
            targets = [node.target]
        elif isinstance(node, ast.arg) and node.annotation is not None and is_set_type(node.annotation):
            targets = [node]
        elif isinstance(node, ast.Assign) and is_set(node.value, set()):
            targets = list(node.targets)
        for target in targets:
            match target:
                case ast.Name(id=name) | ast.arg(arg=name):
                    known.add(name)
                case ast.Attribute(attr=name):
                    known.add(f".{name}")
    return known


def is_set_type(annotation: ast.expr) -> bool:
    outer = annotation.value if isinstance(annotation, ast.Subscript) else annotation
    name = outer.attr if isinstance(outer, ast.Attribute) else outer.id if isinstance(outer, ast.Name) else ""
    return name in ("set", "frozenset", "AbstractSet", "MutableSet", "FrozenSet")


Rule = Callable[[ast.AST], Iterator[str]]
RULES: Final[Sequence[Rule]] = (nondeterministic_imports, identities, set_orders)


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES)
def test_simulated_code_is_deterministic(rule: Rule) -> None:
    """Simulated code uses no clock, randomness, set order, `id()` or `hash()`."""
    assert offences_in(SIMULATED, rule) == []


@pytest.mark.slow
def test_every_module_that_the_simulator_loads_is_checked() -> None:
    """The lists above must stay complete when modules are moved or added."""
    files = "(module.__file__ for name, module in sys.modules.items() if name.startswith('huton'))"
    program = f"import sys, huton.sim.__main__, huton.sim.tcp.redis_server\nprint(*{files})"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)
    loaded = {Path(name) for name in result.stdout.split()}

    assert PACKAGE / "_server/redis/commands/strings.py" in loaded
    known = {*SIMULATED, *(PACKAGE / name for name in IO_MODULES)}
    assert sorted(path for path in loaded - known if path.name != "__init__.py") == []


VIOLATIONS: Final[Sequence[tuple[Rule, str]]] = (
    (nondeterministic_imports, "import time"),
    (nondeterministic_imports, "from time import monotonic"),
    (nondeterministic_imports, "import datetime as d"),
    (nondeterministic_imports, "from random import Random"),
    (nondeterministic_imports, "import secrets, attrs"),
    (nondeterministic_imports, "def f():\n    import uuid"),
    (nondeterministic_imports, "import trio.lowlevel"),
    (nondeterministic_imports, "from os import urandom"),
    (nondeterministic_imports, "import os\nseed = os.urandom(8)"),
    (identities, "key = id(entry)"),
    (identities, "order = sorted(names, key=lambda name: hash(name))"),
    (set_orders, "for name in {'a', 'b'}: send(name)"),
    (set_orders, "for name in set(names): send(name)"),
    (set_orders, "chosen = [name for name in frozenset(names)]"),
    (set_orders, "first = next(iter({name for name in names}))"),
    (set_orders, "names = list(set(names))"),
    (set_orders, "names = tuple({name.lower() for name in names})"),
    (set_orders, "text = ', '.join({name for name in names})"),
    (set_orders, "index = {name: n for n, name in enumerate(set(names))}"),
    (set_orders, "for name in set(names) - {'a'}: send(name)"),
    (set_orders, "seen = set()\nfor name in seen: send(name)"),
    (set_orders, "def f(peers: frozenset[str]) -> None:\n    for peer in peers: send(peer)"),
    (set_orders, "class C:\n    peers: set[str]\n    def f(self):\n        return [*self.peers]"),
    (set_orders, "def f(self):\n    self.seen = set()\ndef g(self):\n    return list(self.seen)"),
    (set_orders, "SEEN = frozenset(names)\ndef f():\n    return list(SEEN)"),
    (set_orders, "seen: set[str] = make()\nlast = seen.pop()"),
    (set_orders, "first, second = {'a', 'b'}"),
    (set_orders, "def f():\n    yield from set(names)"),
)

ALLOWED: Final[Sequence[tuple[Rule, str]]] = (
    (nondeterministic_imports, "import os\nfrom bisect import insort\npath = os.environ['HOME']"),
    (nondeterministic_imports, "import random_walk\nfrom huton.sim.rng import Draws"),
    (identities, "class C:\n    @property\n    def id(self): return self._id\nnode.id()"),
    (identities, "def __hash__(self): return 0"),
    (set_orders, "for name in sorted({'a', 'b'}): send(name)"),
    (set_orders, "names = sorted(set(names) | {'c'})"),
    (set_orders, "count = len({name for name in names})"),
    (set_orders, "allowed = name in {'a', 'b'}\nseen = set()\nseen.add(name)"),
    (set_orders, "majority = sum(vote for vote in {1: True}.values())"),
    (set_orders, "for name in dict.fromkeys(names): send(name)"),
    (set_orders, "any_left = any(name in left for name in {'a', 'b'})"),
    (set_orders, "def f():\n    more = set()\ndef g():\n    more = []\n    for name in more: send(name)"),
    (set_orders, "seen: set[str] = make()\nvote(seen)"),
    (set_orders, "rest = {name for name in set(names)}"),
)


@pytest.mark.parametrize(("rule", "snippet"), VIOLATIONS, ids=[snippet for _, snippet in VIOLATIONS])
def test_a_determinism_violation_is_caught(rule: Rule, snippet: str) -> None:
    """A rule that catches nothing would always pass."""
    assert list(rule(ast.parse(snippet)))


@pytest.mark.parametrize(("rule", "snippet"), ALLOWED, ids=[snippet for _, snippet in ALLOWED])
def test_deterministic_code_is_accepted(rule: Rule, snippet: str) -> None:
    """The rules have no false positives on these snippets."""
    assert list(rule(ast.parse(snippet))) == []


# ---------------------------------------------------------------- import cycles

IMPORTERS: Final = re.compile(r"import_module|__import__|run_module|resolve_name|sys\.modules")


def imported(tree: ast.AST, modules: Container[str]) -> Iterator[str]:
    """Yield which of *modules* a file imports, including imports for annotations, inside functions and by string.

    A string counts if it is passed to one of ``IMPORTERS``, directly or as a constant of the file.
    """
    constants = {
        ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0]): node.value
        for node in ast.iter_child_nodes(tree)
        if isinstance(node, (ast.Assign, ast.AnnAssign))
    }
    for node in ast.walk(tree):
        found: list[str] = []
        if isinstance(node, (ast.Call, ast.Subscript)):
            parts = list(ast.iter_child_nodes(node))
            if any(
                isinstance(part, (ast.Name, ast.Attribute)) and IMPORTERS.search(ast.unparse(part))
                for part in parts[:2]
            ):
                values = [constants.get(part.id) if isinstance(part, ast.Name) else part for part in parts]
                found = [str(value.value).partition(":")[0] for value in values if isinstance(value, ast.Constant)]
        elif isinstance(node, ast.Import):
            found = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            inner = [f"{node.module}.{alias.name}" for alias in node.names]
            found = [name if name in modules else node.module for name in inner]
        yield from (name for name in found if name in modules)


def find_import_cycle(modules: Mapping[str, ast.AST]) -> Sequence[str]:
    """Return an import cycle among *modules*, each imported by the next, or an empty list if there is none."""
    try:
        TopologicalSorter({name: list(imported(tree, modules)) for name, tree in modules.items()}).prepare()
    except CycleError as error:
        return [str(name) for name in error.args[1]]
    return []


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


@pytest.mark.slow
def test_there_are_no_import_cycles() -> None:
    """`lint-imports` compares only siblings; this test also covers packages, their contents and the simulator."""
    assert find_import_cycle({module_name(path): parse(path) for path in MODULES}) == []


def test_an_import_cycle_is_caught() -> None:
    """Imports for annotations, inside functions and by string count too."""
    for_types = "if TYPE_CHECKING:\n    from {} import X"
    for planted in (
        {"a.b": "from a import c", "a.c": "import a.b"},
        {"a": "from a.b import X", "a.b": "from a import Y"},
        {"a.b": "from a.c import X", "a.c": for_types.format("a.b")},
        {"b": "from a import X", "a": "def f():\n    from b import Y"},
        {"b": "import a", "a": "importlib.import_module('b')"},
        {"b": "import a", "a": "NAME: Final = 'b'\nrun(partial(import_module, NAME))"},
        {"b": "import a", "a": "sys.modules['b'].f()"},
    ):
        assert find_import_cycle({name: ast.parse(text) for name, text in planted.items()})
    fine = {"c": "from a import X, b", "a": for_types.format("a.b"), "a.b": "import trio"}
    assert find_import_cycle({name: ast.parse(text) for name, text in fine.items()}) == []


# ---------------------------------------------------------------- mypyc

SETTINGS: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())
TO_COMPILE: Final = SETTINGS["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["mypyc"]


def is_among(path: Path, patterns: Sequence[str]) -> bool:
    """Return whether *path* matches one of *patterns*, which are files, directories or file names."""
    name = f"/{path.relative_to(ROOT).as_posix()}"
    return any(name.startswith(pattern) if pattern.endswith("/") else name.endswith(pattern) for pattern in patterns)


COMPILED: Final = [
    path for path in MODULES if is_among(path, TO_COMPILE["include"]) and not is_among(path, TO_COMPILE["exclude"])
]

TAKES_ALL: Final = (
    # mypyc compiles these to loops that stop as early as in Python.
    *("any", "all", "next"),
    *("sum", "list", "tuple", "set", "frozenset", "dict", "min", "max", "sorted", "deque"),
    *("join", "extend", "update", "fromkeys"),
)
"""Functions that may take a generator expression, because they consume as much of it compiled as in Python."""


def mypyc_pitfalls(tree: ast.AST) -> Iterator[str]:
    """Yield constructs that behave differently when compiled with mypyc, mainly generators.

    mypyc turns a generator expression into a list, so taking the first of a million items evaluates all of them. It
    also skips the cleanup code of a generator that is not exhausted.
    """
    taken: set[int] = set()
    ended = {
        id(within)
        for node in ast.walk(tree)
        # A context manager's generator is always resumed.
        if isinstance(node, ast.FunctionDef) and any("contextmanager" in ast.unparse(by) for by in node.decorator_list)
        for within in ast.walk(node)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            name = node.func.attr if isinstance(node.func, ast.Attribute) else ast.unparse(node.func)
            taken.update(id(argument) for argument in node.args if name in TAKES_ALL)
        elif isinstance(node, ast.Starred) or unpacks(node):
            taken.add(id(node.value))
        elif isinstance(node, (ast.With, ast.Try)) and id(node) not in ended:
            inside = [within for within in ast.walk(node) if isinstance(within, (ast.Yield, ast.YieldFrom))]
            yield from (f"{position(within)}: yield inside with or try" for within in inside)
    for node in ast.walk(tree):
        if isinstance(node, ast.GeneratorExp) and id(node) not in taken:
            yield f"{position(node)}: {ast.unparse(node)}"
        elif isinstance(node, ast.Attribute) and node.attr == "throw":
            # A compiled coroutine passes the exception on in a deprecated form.
            yield f"{position(node)}: {ast.unparse(node)}"
        elif isinstance(node, ast.AnnAssign) and re.match(
            r"attrs?\.(field|ib)\(", ast.unparse(node.value or node.target)
        ):
            # The import would fail, because the field object does not have the annotated type.
            yield f"{position(node)}: {ast.unparse(node)}"
        elif isinstance(node, ast.ClassDef) and any(
            "runtime_checkable" in ast.unparse(by) for by in node.decorator_list
        ):
            # In compiled code, only explicit subclasses are instances of the protocol.
            yield f"{position(node)}: {node.name}"


@pytest.mark.slow
def test_compiled_modules_avoid_mypyc_pitfalls() -> None:
    """See "Compiled" in CONTRIBUTING.md."""
    assert offences_in(COMPILED, mypyc_pitfalls) == []


def reused_objects(tree: ast.AST) -> Iterator[str]:
    """Yield the generators and closures that mypyc could hand to another thread while it frees them.

    mypyc offers such an object for reuse, and only then clears its variables. A finalizer among them, such as that of
    an LMDB cursor, lets another thread run. That is harmless for a closure over ``self``, which has no other variable
    to clear, and for a coroutine or context manager, which has cleared its variables when it finished.
    """
    for function in ast.walk(tree):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        inside = [node for statement in function.body for node in ast.walk(statement)]
        variables = {node.arg for node in ast.walk(function.args) if isinstance(node, ast.arg)} - {"self"}
        variables |= {node.id for node in inside if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        is_finished = function.name == "__await__" or "contextmanager" in map(ast.unparse, function.decorator_list)
        for node in inside:
            if isinstance(node, ast.Yield | ast.YieldFrom) and not is_finished:
                yield f"{position(node)}: generator {function.name}"
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                yield f"{position(node)}: nested function {node.name}"
            elif isinstance(node, ast.Lambda):
                used = {name.id for name in ast.walk(node.body) if isinstance(name, ast.Name)}
                if used & variables - {parameter.arg for parameter in node.args.args}:
                    yield f"{position(node)}: {ast.unparse(node)}"


@pytest.mark.slow
def test_compiled_modules_have_no_generators_or_closures() -> None:
    """The simulator is exempt, because it runs in one thread at a time."""
    for planted in ("yield key", "def g(): ...", "return lambda: key", "n = 1; return lambda: (self, n)"):
        assert list(reused_objects(ast.parse(f"def f(self, key):\n    {planted}")))
    assert not list(reused_objects(ast.parse("def f(self, key):\n    return lambda key: self.get(key)")))
    assert offences_in([path for path in COMPILED if "sim" not in path.relative_to(ROOT).parts], reused_objects) == []


@pytest.mark.slow
def test_compiled_modules_do_not_use_in_on_a_generator() -> None:
    """mypyc compiles that to a call of ``__contains__``, which its generators lack."""
    generators = {
        node.name
        for path in COMPILED
        for node in parse(path).body
        if isinstance(node, ast.FunctionDef) and node.returns and ast.unparse(node.returns).startswith("Iterator")
    }

    def membership_tests(tree: ast.AST) -> Iterator[str]:
        for node in ast.walk(tree):
            match node:
                case ast.Compare(_, [ast.In() | ast.NotIn()], [ast.Call(ast.Name(name))]) if name in generators:
                    yield f"{position(node)}: {ast.unparse(node)}"

    assert list(membership_tests(ast.parse("size in _queue_sizes(member)")))
    assert offences_in(COMPILED, membership_tests) == []


@pytest.mark.slow
def test_no_interpreted_class_inherits_from_a_compiled_class() -> None:
    """In the compiled wheel, creating an instance would raise TypeError. A protocol has no instances."""
    compiled = {node.name for path in COMPILED for node in parse(path).body if isinstance(node, ast.ClassDef)}

    interpreted = {
        (".".join(path.relative_to(ROOT).with_suffix("").parts), node.name)
        for path in MODULES
        if path not in COMPILED
        for node in parse(path).body
        if isinstance(node, ast.ClassDef)
    }

    def subclasses(tree: ast.AST) -> Iterator[str]:
        namesakes = set()  # An interpreted class may have the same name as a compiled one.
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom):
                namesakes |= {
                    each.asname or each.name for each in node.names if (node.module, each.name) in interpreted
                }
            elif isinstance(node, ast.ClassDef):
                bases = {ast.unparse(base).partition("[")[0].rpartition(".")[2] for base in node.bases}
                if (bases - namesakes) & compiled and "Protocol" not in bases:
                    yield f"{position(node)}: {node.name}"

    assert list(subclasses(ast.parse("class Offline(ReplicaDriver): ...")))
    assert offences_in([path for path in MODULES if path not in COMPILED], subclasses) == []


def test_a_mypyc_pitfall_is_caught() -> None:
    """The rule reports each bad snippet, and accepts each good one."""
    for planted in (
        "def f():\n    return (key for key in keys)",
        "found = (key for key in keys)",
        "coroutine.throw(error)",
        "first = list(islice((key for key in keys), 3))",
        "for key in (key for key in keys): break",
        "some = any(key for key in (key for key in keys))",
        "def f():\n    with reading() as keys:\n        yield from keys",
        "def f():\n    try:\n        yield 1\n    finally:\n        close()",
        "class C:\n    x: int = attrs.field(default=0, eq=False)",
        "@runtime_checkable\nclass C(Protocol):\n    def fileno(self): ...",
    ):
        assert list(mypyc_pitfalls(ast.parse(planted)))
    for fine in (
        "some = any(key for key in keys) and next((key for key in keys), None)",
        "parts = b''.join(key for key in keys)",
        "merged = merge(*(sorted(part) for part in parts))",
        "first, last = (int(bound) for bound in bounds)",
        "def f():\n    for key in keys:\n        yield key",
        "@contextmanager\ndef f():\n    try:\n        yield\n    finally:\n        close()",
    ):
        assert list(mypyc_pitfalls(ast.parse(fine))) == []


def test_compiled_modules_are_found_from_pyproject() -> None:
    """``is_among`` supports only the simple hatch patterns that pyproject.toml uses."""
    compiled = names(COMPILED)

    assert {"huton/core/kv/keyspace.py", "huton/core/raft/log.py", "huton/core/storage/overlay.py"} <= set(compiled)
    assert not {"huton/core/raft/__init__.py", "huton/core/raft/types.py", "huton/_lmdb/state.py"} & set(compiled)


# ------------------------------------------------------- public exports


def test_every_name_that_huton_exports_is_there_and_documented() -> None:
    """Each name in ``huton.__all__`` has its own docstring, and mypy sees the same names."""
    for name in huton.__all__:
        exported = getattr(huton, name)
        if get_origin(exported) is not None:
            continue  # A type alias has no docstring at run time.
        assert getattr(huton, exported.__name__) is exported  # An alias has the name of its class.
        own = vars(exported).get("__doc__") if isinstance(exported, type) else exported.__doc__
        assert own, f"huton.{name} has no docstring"
    tree = ast.parse((PACKAGE / "__init__.py").read_text())
    typed = [alias.asname for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) for alias in node.names]
    # The three submodules are also available after a plain ``import huton``. A star import must not bring ``open``.
    unlisted = ("aio", "sync", "testing", "open")
    assert sorted(name for name in typed if name is not None) == sorted((*huton.__all__, *unlisted))
    assert set(huton.__all__) <= set(dir(huton))
    errors = {name for name in huton.errors.__all__ if isinstance(getattr(huton.errors, name), type)}
    assert errors <= set(huton.__all__), "an unexported error would raise AttributeError in an except clause"
    with pytest.raises(AttributeError, match="nothing_of_ours"):
        _ = huton.nothing_of_ours


def test_every_method_of_node_and_bucket_is_documented() -> None:
    """These two classes are the main public API."""
    for exported in (huton.Node, huton.Bucket):
        public = [name for name in vars(exported) if not name.startswith("_")]
        assert public
        for name in public:
            assert getattr(exported, name).__doc__, f"{exported.__name__}.{name} has no docstring"


def test_the_version_is_that_of_the_package() -> None:
    """Users quote ``huton.__version__`` in bug reports."""
    assert huton.__version__ == metadata.version("huton")
    assert "__version__" in dir(huton)


HEAVY_IMPORTS: Final = ("trio", "lmdb", "h11", "click", "msgspec", "hypothesis")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "loaded"),
    [
        ("import huton", ()),
        ("from huton import Config, OutcomeUnknown", ()),
        ("from huton.core.raft import Raft", ()),
        ("import huton.core.statemachine", ()),
        ("from huton.core.replica import Replica", ("msgspec",)),
        ("import huton.sim.world", ("trio", "msgspec")),
        ("import huton._lmdb.storage", ("lmdb", "msgspec")),
    ],
)
def test_an_import_loads_no_more_than_it_needs(statement: str, loaded: Sequence[str]) -> None:
    """huton loads its exports lazily, so that the core can be imported without trio or lmdb."""
    program = f"import sys\n{statement}\nprint([name for name in {HEAVY_IMPORTS!r} if name in sys.modules])"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)

    assert result.stdout.strip() == str(list(loaded))


# ------------------------------------------------------------- file layout


def package_init_violations(tree: ast.Module) -> Iterator[str]:
    """Yield the statements of an ``__init__.py`` other than its docstring, eager or lazy imports and ``__all__``."""
    for number, node in enumerate(tree.body):
        match node:
            case ast.Expr(value=ast.Constant(value=str())) if number == 0:
                pass
            case ast.ImportFrom() | ast.Import():
                pass
            case ast.Assign(targets=[ast.Name(id="__all__")]) | ast.AnnAssign(target=ast.Name(id="__all__")):
                pass
            case ast.If(orelse=[ast.Assign(value=ast.Call(func=ast.Name(id="lazy_exports")))]):
                pass
            case ast.If(body=[ast.Assign(value=ast.Call(func=ast.Name(id="lazy_exports")))], orelse=[]):
                pass
            case _:
                yield f"{position(node)}: {ast.unparse(node)[:60]}"


LAZY_PACKAGES: Final = (PACKAGE, PACKAGE / "contrib/django")
"""The packages with their own function for loading names lazily. ``contrib`` may not use huton's private helper."""

PACKAGES: Final = [path for path in MODULES if path.name == "__init__.py" and path.parent not in LAZY_PACKAGES]


def test_a_package_holds_only_its_docstring_imports_and_all() -> None:
    """Code belongs in named modules, where readers can find it."""
    assert offences_in(PACKAGES, package_init_violations) == []


def test_code_in_a_package_is_caught() -> None:
    """The rule reports assignments, functions, extra strings and conditional imports."""
    for planted in ("x = 1", "def f(): ...", '"""One."""\n"""Two."""', "if True:\n    import os"):
        assert list(package_init_violations(ast.parse(planted)))


def module_violations(tree: ast.Module) -> Iterator[str]:
    """Yield a message if the module's docstring is missing, or its ``__all__`` is wrong."""
    if not ast.get_docstring(tree):
        yield "no docstring"
    listed = None
    for node in tree.body:
        match node:
            case ast.Assign(targets=[ast.Name(id="__all__")], value=value):
                listed = value
            case ast.AnnAssign(target=ast.Name(id="__all__"), value=value) if value is not None:
                listed = value
    if not isinstance(listed, (ast.List, ast.Tuple)):
        return  # Private modules need no ``__all__``. The top-level package computes it, and has its own test.
    exported = [ast.literal_eval(element) for element in listed.elts]
    lazy_imports = [child for node in tree.body if isinstance(node, ast.If) for child in node.body]
    defined = {*bound_names(tree), *bound_names(ast.Module(lazy_imports, []))}
    yield from (f"__all__ lists {name}, which is not defined" for name in exported if name not in defined)
    if len(exported) != len(set(exported)):
        yield "__all__ has duplicates"


def bound_names(tree: ast.Module) -> Iterator[str]:
    """Yield the names that a module defines or imports at top level."""
    for node in tree.body:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                yield name
            case ast.Import(names=aliases) | ast.ImportFrom(names=aliases):
                yield from (alias.asname or alias.name for alias in aliases)
            case ast.Assign(targets=targets):
                yield from (name.id for target in targets for name in ast.walk(target) if isinstance(name, ast.Name))
            case ast.AnnAssign(target=ast.Name(id=name)) | ast.TypeAlias(name=ast.Name(id=name)):
                yield name


@pytest.mark.slow
def test_every_module_has_a_docstring_and_exports() -> None:
    """``__all__`` lists only names that exist."""
    assert offences_in(MODULES, module_violations) == []


def test_a_module_without_docstring_or_with_wrong_exports_is_caught() -> None:
    """The rule also reports undefined and duplicate names in ``__all__``."""
    good = '"""What it is."""\nfrom a import b as c\n__all__ = ["c", "d", "e"]\nd: int = 1\nclass e: ...'
    assert list(module_violations(ast.parse(good))) == []
    for planted in (
        '__all__ = ["x"]\nx = 1',
        '"""It."""\n__all__ = ["x"]',
        good + "\n__all__ = ['c', 'c']",
    ):
        assert list(module_violations(ast.parse(planted)))


def test_no_module_has_a_catch_all_name() -> None:
    """Each module has one job, so names such as ``utils`` are not allowed."""
    catch_all_names = ("utils", "util", "helpers", "helper", "common", "misc")

    assert [path for path in names(MODULES) if Path(path).stem.strip("_") in catch_all_names] == []


LINES_MAX: Final = 800


def excess_lines(text: str) -> int:
    """Return by how many lines *text* exceeds ``LINES_MAX``. Generated files are exempt."""
    return 0 if text.startswith("# Generated by") else max(0, len(text.splitlines()) - LINES_MAX)


def test_no_module_is_too_long() -> None:
    """A module should have one job, and be short enough to read as a whole."""
    found = {name: excess_lines(path.read_text()) for name, path in zip(names(MODULES), MODULES, strict=True)}
    messages = [f"{name} has {beyond} lines over {LINES_MAX}" for name, beyond in found.items() if beyond]

    assert not messages, f"{'; '.join(messages)}: split the module, or remove duplication"


def test_a_file_that_is_too_long_is_caught() -> None:
    """The limit is inclusive, and does not apply to generated files."""
    assert [excess_lines("x = 1\n" * lines) for lines in (LINES_MAX, LINES_MAX + 2)] == [0, 2]
    assert excess_lines("# Generated by `nox -s generate`\n" + "x = 1\n" * LINES_MAX) == 0


# ---------------------------------------------------------------- every text file

# The patterns are built from pieces so that this file does not match them.
WORK_MARKER: Final = re.compile(r"\b(?:" + "|".join(("TO" + "DO", "FIX" + "ME", "X" * 3)) + r")\b")
MACHINE_SPECIFIC_PATH: Final = re.compile("|".join((r"(?<![\w.])/wo" + "rk/", "/tmp/" + "venv")))


def tracked_files() -> list[Path]:
    git = shutil.which("git")
    if git is None or not (ROOT / ".git").exists():
        pytest.skip("needs a git checkout to list the tracked files")
    listed = subprocess.run([git, "-C", ROOT, "ls-files", "-z"], capture_output=True, text=True, check=True).stdout
    return [ROOT / name for name in listed.split("\0") if name]


def find_leftovers(text: str) -> list[str]:
    """Return the markers of unfinished work and the machine-specific paths in *text*."""
    return [match[0] for pattern in (WORK_MARKER, MACHINE_SPECIFIC_PATH) for match in pattern.finditer(text)]


@pytest.mark.slow
def test_no_file_has_work_markers_or_machine_specific_paths() -> None:
    """All tracked files are checked."""
    found = {}
    for path in tracked_files():
        if path.is_file() and (offences := find_leftovers(path.read_bytes().decode(errors="ignore"))):
            found[path.relative_to(ROOT).as_posix()] = offences
    assert found == {}


def test_work_markers_and_machine_specific_paths_are_caught() -> None:
    """Similar but harmless text is accepted."""
    for planted in ("# TO" + "DO: later", "FIX" + "ME", "X" * 3, "see /wo" + "rk/main", "/tmp/" + "venv/bin/python"):
        assert find_leftovers(f"a\n{planted} b")
    assert find_leftovers("network/main, toDo, a/work/b, XXXX, TODOS, /tmp/x") == []
