"""Odd arguments to every public method: each call works or raises a typed error, and the node keeps running.

These tests use only the public API, so they also run against the compiled wheel.
"""

from __future__ import annotations

import enum
import inspect
import itertools
import re
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from types import MappingProxyType, SimpleNamespace
from typing import Any, TypedDict

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import huton
import huton.sync
from huton.config import expand_home
from tests.support.waiting import DEADLINE_S


def fail(*_: object) -> Any:
    raise RuntimeError("huton called a method of an argument")


def subclass(base: type, *, hostile: bool = False) -> Any:
    """Return a subclass of *base*. If *hostile*, its special methods raise."""
    names = ("repr", "str", "format", "eq", "lt", "le", "gt", "ge", "len", "bool", "bytes", "int", "float", "getitem")
    methods = {f"__{name}__": fail for name in names} | {"encode": fail, "__hash__": base.__hash__}
    return type(f"{base.__name__}_", (base,), methods if hostile else {})


class Word(enum.StrEnum):
    """An enum whose members derive from str."""

    ABSENT = "absent"


class Number(enum.IntEnum):
    """An enum whose members derive from int."""

    ONE = 1


Bytes, Str, Int, Float = map(subclass, (bytes, str, int, float))

UNUSUAL_VALUES: dict[str, Callable[[], object]] = {
    "None": lambda: None,
    "True": lambda: True,
    "2": lambda: 2,
    "-1": lambda: -1,
    "2**63 - 1": lambda: 2**63 - 1,
    "2**64": lambda: 2**64,
    "10**5000": lambda: 10**5000,
    "1.5": lambda: 1.5,
    "1e300": lambda: 1e300,
    "nan": lambda: float("nan"),
    "inf": lambda: float("inf"),
    "complex": lambda: 1j,
    "Fraction": lambda: Fraction(3, 2),
    "signaling NaN": lambda: Decimal("sNaN"),
    "timedelta.max": lambda: timedelta.max,
    "empty text": lambda: "",
    "text": lambda: "text",
    "surrogate": lambda: "\ud800",
    "long text": lambda: "x" * 500,
    "bytes": lambda: b"\xff\0",
    "bytearray": lambda: bytearray(b"k"),
    "memoryview": lambda: memoryview(b"k"),
    "bytes subclass": lambda: Bytes(b"k"),
    "str subclass": lambda: Str("k"),
    "int subclass": lambda: Int(30),
    "float subclass": lambda: Float(30),
    "hostile bytes": lambda: subclass(bytes, hostile=True)(b"k"),
    "hostile str": lambda: subclass(str, hostile=True)("absent"),
    "hostile int": lambda: subclass(int, hostile=True)(30),
    "hostile float": lambda: subclass(float, hostile=True)(30),
    "StrEnum": lambda: Word.ABSENT,
    "IntEnum": lambda: Number.ONE,
    "array-like": lambda: type("Array", (), dict.fromkeys(("__bool__", "__eq__", "__float__", "__repr__"), fail))(),
    "object": object,
    "class": lambda: bytes,
    "empty list": list,
    "list of subclasses": lambda: [Bytes(b"k"), Str("j")],
    "nested list": lambda: [[b"k"], None],
    "endless iterator": lambda: itertools.repeat("k"),
    "dict of subclasses": lambda: {Bytes(b"k"): Bytes(b"1"), Str("j"): b"1"},
    "dict of numbers": lambda: {1: 2},
    "mapping of texts": lambda: MappingProxyType({"k": "text"}),
    "odd lock": lambda: SimpleNamespace(name=Str("l"), fence=Int(1)),
    "lock without a fence": lambda: SimpleNamespace(name=b"l", fence=None),
    "odd codec": lambda: (Bytes, Bytes),
}
"""Unusual argument values by description. None of them is a valid address or an existing member's name."""

VALID_ARGUMENTS: dict[str, object] = {
    "address": "no address",
    "by": "unknown",
    "channel": "c",
    "default": b"1",
    "field": "k",
    "fields": ["k"],
    "high": 1,
    "index": 0,
    "job_id": 1,
    "low": 0,
    "member": b"1",
    "members": [b"1"],
    "n_bytes": None,
    "score": 1,
    "scores": {b"1": 1},
    "values": [b"1"],
    "error": ValueError(),
    "expected_revision": 0,
    "function": lambda transaction, *args: transaction.bucket("b").set("k", b"1"),
    "items": {"k": b"1"},
    "key": "k",
    "keys": ["k"],
    "limit": 5,
    "n": 2,
    "name": "unknown",
    "revision": 0,
    "transaction": None,  # tests/api/bridge/test_within.py passes real ones.
    "ttl": 60,
    "value": b"1",
}
"""Arguments for the required parameters."""

BY_NAME = huton.Index(TypedDict("Person", {"name": str, "city": str}), "name", "city")

STOPPED = threading.Event()
STOPPED.set()

EXPECTED_ERRORS = (
    huton.InvalidRequest,
    huton.CommandFailed,
    huton.LockLost,
    huton.LockTaken,
    huton.NotShared,
    huton.LeaseLost,
)


def fill_collection(handle: Any) -> None:
    """Give a collection elements, so that a pop does not wait."""
    if not handle.count():
        if isinstance(handle, huton.sync.StoredDeque):
            handle.extend([b"1"] * 20)
        elif isinstance(handle, huton.sync.StoredSet):
            handle.add(b"1")
        else:
            handle.update({b"1": 1 if isinstance(handle, huton.sync.StoredRanking) else b"1"})


@contextmanager
def open_target(node: huton.sync.Node, kind: str) -> Iterator[Any]:
    """Yield an open object of the class *kind*."""
    codec: Any = (bytes, bytes) if kind.startswith("Coded") else None
    with ExitStack() as stack:
        found: Any = node
        if HANDLE.search(kind):
            method = f"as_{HANDLE.findall(kind)[0].lower()}"
            fill_collection(getattr(node.bucket("handles"), method)(method))
        if "View" in kind:
            found = stack.enter_context(node.view_local())
        elif "Transaction" in kind:
            found = stack.enter_context(node.transaction())
        elif kind == "Lock":
            found = node.lock("l")
            stack.callback(found.release)
        elif kind == "Mirror":
            found = stack.enter_context(node.bucket("b").mirror())
        elif kind == "PeriodicJob":
            found = node.queue("q").periodic("p", b"1", every=3600)
        if kind in QUEUES:
            found = found.queue("q")
        if kind in ("Queue", "Job"):
            found.purge()
            found.put(b"1")
        if kind == "Job":
            found = found.take()
        if HANDLE.search(kind):
            found = getattr(found.bucket("handles"), method)(method)
        if "Bucket" in kind or "Watch" in kind:
            found = found.bucket("b") if codec is None else found.bucket("b", codec=codec)
        yield stack.enter_context(found.watch()) if "Watch" in kind else found


def parameters_of(kind: str, method: str) -> list[inspect.Parameter]:
    return list(inspect.signature(getattr(getattr(huton.sync, kind), method)).parameters.values())[1:]


ALL_METHODS = [
    (kind, method)
    for kind in huton.sync.__all__
    if inspect.isclass(getattr(huton.sync, kind))
    for method, function in vars(getattr(huton.sync, kind)).items()
    if inspect.isfunction(function) and not method.startswith("_") and parameters_of(kind, method)
]
HANDLE = re.compile("Dict|Set|Deque|Ranking")
QUEUES = ("Queue", "Job", "TransactionQueue")
# ``Subscription.next`` has only a timeout, and would wait for a message.
METHODS = [each for each in ALL_METHODS if not HANDLE.search(each[0]) and each[0] not in ("Subscription", *QUEUES)]


def consume(result: Any) -> None:
    """Use a method's *result*, because some arguments reach the node only then."""
    if isinstance(result, (huton.sync.Bucket, huton.sync.CodedBucket)):
        result.set("k", b"1")
    elif isinstance(result, (huton.sync.BucketView, huton.sync.CodedBucketView)):
        result.count()
    elif isinstance(result, (huton.sync.TransactionBucket, huton.sync.CodedTransactionBucket)):
        result.get("k")
        result.set("k", b"1")
    elif isinstance(result, (huton.sync.Queue, huton.sync.TransactionQueue)):
        result.put(b"1")
    elif isinstance(result, Generator):
        next(result)
        result.close()
    elif isinstance(
        result, (huton.sync.Subscription, huton.sync.Lock, huton.sync.Watch, huton.sync.CodedWatch, huton.sync.Mirror)
    ):
        with result:
            pass
    elif isinstance(result, Iterator):
        next(result, None)
    elif isinstance(result, huton.sync.Transaction):
        with result:
            result.bucket("b").set("k", b"1")


def call(node: huton.sync.Node, kind: str, method: str, odd: dict[str, object]) -> None:
    """Call a method with *odd* arguments by parameter name, and with usual ones for the other required parameters."""
    args, kwargs = [], {}
    if "Bucket" in kind and method in ("drop_index", "find"):
        odd = {"index": BY_NAME} | odd
    for parameter in parameters_of(kind, method):
        name = parameter.name
        if parameter.kind is parameter.VAR_POSITIONAL:
            args.append(odd.get(name, "k"))
        elif parameter.kind is parameter.VAR_KEYWORD:
            kwargs |= {"k": odd[name]} if name in odd else {}
        elif parameter.kind is not parameter.KEYWORD_ONLY:
            args.append(
                odd.get(name, VALID_ARGUMENTS[name] if parameter.default is parameter.empty else parameter.default)
            )
        elif name in odd or parameter.default is parameter.empty:
            kwargs[name] = odd.get(name, VALID_ARGUMENTS.get(name))
    if method == "transact" and callable(args[0]) and "function" in odd:
        return  # An exception from the caller's own function would propagate.
    if method == "work":
        kwargs["stop"] = STOPPED if kwargs.get("stop") is None else kwargs["stop"]
    if (kind, method) == ("Mirror", "wait"):  # The revision may lie in the future.
        odd = {"timeout": kwargs.setdefault("timeout", 0.01)}
    timeouts = (TimeoutError, huton.NoLeader, huton.OutcomeUnknown) if "timeout" in odd else ()
    # Collections raise Python's errors for a missing element.
    missing = (LookupError, ValueError) if HANDLE.search(kind) else ()
    with suppress(*EXPECTED_ERRORS, *timeouts, *missing), open_target(node, kind) as owner:
        consume(getattr(owner, method)(*args, **kwargs))


@pytest.fixture(scope="module", params=["embedded", "shared", "connect"])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    path, shared = tmp_path_factory.mktemp("arguments"), request.param == "shared"
    config = huton.Config(name="a", data_dir=path, bind="127.0.0.1:0", expect=1, shared=shared)
    with ExitStack() as stack:
        node = stack.enter_context(huton.sync.open_node(config))
        node.wait_ready()
        if request.param == "connect":
            node = stack.enter_context(huton.sync.connect(node.address))
        yield node


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(("kind", "method"), METHODS)
@pytest.mark.usefixtures("low_limits")
def test_each_parameter_accepts_or_rejects_each_unusual_value(node: huton.sync.Node, kind: str, method: str) -> None:
    """Any error is a huton error, never a TypeError, and the node serves the next call."""
    for parameter in parameters_of(kind, method):
        for name, make in UNUSUAL_VALUES.items():
            try:
                call(node, kind, method, {parameter.name: make()})
            except Exception as error:
                # Without a traceback, since pytest would call the repr of the argument.
                pytest.fail(f"{parameter.name}={name}: {type(error).__name__}: {error}", pytrace=False)
    assert node.bucket("alive").set("k", b"")


@pytest.mark.long
@pytest.mark.parametrize("node", ["embedded"], indirect=True)
@pytest.mark.parametrize(
    ("kind", "method"), [each for each in ALL_METHODS if HANDLE.search(each[0]) or each[0] in QUEUES]
)
@pytest.mark.usefixtures("low_limits")
@pytest.mark.real_time
def test_collections_and_queues_accept_or_reject_each_unusual_value(
    node: huton.sync.Node, kind: str, method: str
) -> None:
    test_each_parameter_accepts_or_rejects_each_unusual_value(node, kind, method)


leaves = st.one_of(
    st.sampled_from(sorted(UNUSUAL_VALUES)).map(lambda name: UNUSUAL_VALUES[name]()),
    st.integers(),
    st.floats(),
    st.binary(max_size=3),
    st.binary(max_size=3).map(Bytes),
    st.text("\0\ud800kä ", max_size=3),
)
values = leaves | st.lists(leaves, max_size=2) | st.dictionaries(st.sampled_from(("k", Bytes(b"k"), 1)), leaves)


@pytest.mark.slow
@settings(max_examples=100)
@given(data=st.data())
@pytest.mark.real_time
def test_no_combination_of_arguments_stops_the_node(node: huton.sync.Node, data: st.DataObject) -> None:
    """Several parameters get odd values at once."""
    kind, method = data.draw(st.sampled_from(METHODS))
    # A tiny timeout or lease would make the outcome depend on timing.
    names = [one.name for one in parameters_of(kind, method) if one.name != "timeout"]
    optional = {name: values for name in names if (name, kind) != ("ttl", "Node")}
    call(node, kind, method, data.draw(st.fixed_dictionaries({}, optional=optional)))
    assert node.bucket("alive").set("k", b"")


@pytest.mark.real_time
def test_subclasses_of_built_in_types_are_accepted(node: huton.sync.Node) -> None:
    """Values such as numpy.bytes_ or StrEnum members behave like their built-in equivalents."""
    bucket = node.bucket(Str("subclasses"))
    revision = bucket.set(Bytes(b"k"), Bytes(b"1"), only_if=Word.ABSENT, ttl=Float(600))
    assert bucket.get(Str("k"), min_revision=Int(revision)) == b"1"
    assert bucket.increment(Word.ABSENT, Number.ONE) == 1
    with node.lock(Bytes(b"subclasses"), label=Str("label"), timeout=Float(DEADLINE_S)) as lock:
        node.transact(lambda transaction: transaction.bucket("subclasses").set("k", Bytes(b"2")), holding=lock)
    assert [(entry.key, entry.value) for entry in bucket.scan(limit=Number.ONE, reverse=1)] == [(b"k", b"2")]
    assert bucket.delete(Bytes(b"k"), "absent") == 2


@pytest.mark.parametrize(
    "wrong",
    [
        lambda node: node.bucket(0),
        lambda node: node.bucket("b").set("k", "text"),
        lambda node: node.bucket("b").set("k", bytearray(b"v")),
        lambda node: node.bucket("b").set("k", b"", only_if=1),
        lambda node: node.bucket("b").set_many({"k": 1}),
        lambda node: node.bucket("b").increment("n", 1.5),
        lambda node: node.bucket("b").increment("n", True),
        lambda node: node.bucket("b").scan(limit="1"),
        lambda node: node.bucket("b").scan(limit=True),
        lambda node: node.bucket("b").compare_and_set("k", b"", expected_revision=None),
        lambda node: node.bucket("b").compare_and_set("k", b"", expected_revision=False),
        lambda node: node.lock("l", label=b"label"),
        lambda node: node.remove_member(1),
    ],
)
@pytest.mark.real_time
def test_a_wrong_type_is_an_invalid_request(node: huton.sync.Node, wrong: Callable[[Any], object]) -> None:
    """Without validation, compiled code would raise TypeError for some of these arguments and convert the others."""
    with pytest.raises(huton.InvalidRequest):
        wrong(node)


@pytest.mark.real_time
def test_an_iterator_of_keys_may_call_the_node(node: huton.sync.Node) -> None:
    """A lazy iterator of keys runs in the caller's thread, not in the node's."""
    bucket = node.bucket("lazy")
    assert bucket.get_many(
        (key for key in "ab" if bucket.get(key, timeout=DEADLINE_S) is None), timeout=DEADLINE_S
    ) == [None, None]


@pytest.mark.parametrize("setting", [field.name for field in attrs.fields(huton.Config)])
def test_each_setting_accepts_or_rejects_each_unusual_value(setting: str) -> None:
    """An accepted setting has an exact built-in type."""
    for name, make in UNUSUAL_VALUES.items():
        if name == "endless iterator":
            continue
        try:
            config = huton.Config(**{"name": "a", "data_dir": "unused", setting: make()})
        except huton.ConfigError:
            continue
        except Exception as error:
            pytest.fail(f"{name}: {type(error).__name__}: {error}", pytrace=False)
        value = getattr(config, setting)
        assert not isinstance(value, (str, int, float)) or type(value) in (str, int, float, bool), name


@pytest.mark.parametrize("setting", ["election_timeout", "request_timeout", "view_age_max", "client_token"])
def test_settings_that_would_raise_inside_the_node_are_refused(setting: str) -> None:
    """Config rejects a duration that overflows in nanoseconds, and a secret that cannot be encoded as UTF-8."""
    with pytest.raises(huton.ConfigError, match=setting):
        huton.Config(name="a", data_dir="unused", **{setting: "\ud800" if setting == "client_token" else 1e300})


@pytest.mark.real_time
def test_a_node_runs_with_settings_of_derived_types(tmp_path: Path) -> None:
    """Settings must be converted to built-in types: the node's name, for example, is encoded into commands."""
    config = huton.Config(name=Str("a"), data_dir=tmp_path, bind=Str("127.0.0.1:0"), expect=Number.ONE)
    with huton.sync.open_node(attrs.evolve(config, request_timeout=Float(DEADLINE_S))) as node, node.lock("l"):
        pass


@pytest.mark.real_time
@pytest.mark.parametrize("request_timeout", [600, Float(1e300), 10**400], ids=["600", "1e300", "10**400"])
def test_a_client_works_with_a_long_request_timeout(tmp_path: Path, request_timeout: float) -> None:
    """This includes waiting for a lock, although a member limits the duration of a long poll."""
    config = huton.Config(name="a", data_dir=tmp_path, bind="127.0.0.1:0", expect=1)
    with (
        huton.sync.open_node(config) as node,
        huton.sync.connect(node.address, request_timeout=request_timeout) as client,
        node.lock("l"),
    ):
        assert client.status().name == "a"
        with pytest.raises(huton.LockTaken), client.lock("l", timeout=0.3):
            pass


def test_expand_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A directory that exists under the literal name is kept."""
    monkeypatch.setenv("HOME", "/home/ada")
    monkeypatch.chdir(tmp_path)
    assert expand_home("~/data") == Path("/home/ada/data")
    Path("~/data").mkdir(parents=True)
    assert expand_home("~/data") == Path("~/data")
    with pytest.raises(huton.ConfigError):
        expand_home("~no-such-user/data")
