"""The durability checker accepts correct handwritten traces and rejects incorrect ones."""

from __future__ import annotations

import pytest

from tests.system.cluster.syscalls import Syscall, durable_at, find_durability_violations, read_calls

LOGS = {name: f"/data/{name}/log/data.mdb" for name in "abc"}
SYNCHRONOUS = {f"11<{log}>" for log in LOGS.values()}

COMMAND = '90 recvfrom(7<socket:[1]>, "SET k m1\\r\\n", 65536, 0, NULL, NULL) = 10'
OK = '90 sendto(7<socket:[1]>, "+OK\\r\\n", 5, 0, NULL, 0) = 5'


def page(node: str, *, result: str = "4096") -> str:
    return f'{node} pwrite64(10<{LOGS[node]}>, "\\7\\0k m1\\300", 4096, 20480) = {result}'


def sync(node: str, *, result: str = "0") -> str:
    return f"{node} fdatasync(10<{LOGS[node]}>)  = {result}"


def meta(node: str, *, descriptor: int = 11) -> str:
    return f'{node} pwrite64({descriptor}<{LOGS[node]}>, "\\0\\0\\20", 120, 4112) = 120'


def commit(node: str) -> list[str]:
    return [page(node), sync(node), meta(node)]


def journal(node: str) -> list[str]:
    """Return the trace lines that write to the journal and sync it."""
    return [line.replace("/log/data.mdb", "/journal") for line in (page(node), sync(node))]


def violations(*lines: str) -> list[str]:
    return find_durability_violations(read_calls(lines), LOGS, SYNCHRONOUS, ["m1"])


def test_trace_line_is_parsed_into_a_call() -> None:
    """The call has a name, descriptor, result and line numbers. Other lines are skipped."""
    assert read_calls(["12 +++ exited with 0 +++", "x", sync("a")]) == [
        Syscall("fdatasync", f"10<{LOGS['a']}>", f"10<{LOGS['a']}>", 0, started=2, ended=2)
    ]


def test_interrupted_call_is_reassembled() -> None:
    """strace prints such a call in two halves. A half without the other is skipped."""
    lines = [
        "7 <... fdatasync resumed>) = 0",
        '1 pwrite64(10</x>, "a", 1, 8192 <unfinished ...>',
        "2 fdatasync(4</y> <unfinished ...>",
        "1 <... pwrite64 resumed>)         = 1",
        "3 fdatasync(4</z> <unfinished ...>",
        "2 <... fdatasync resumed>)         = -1 EIO (Input/output error)",
    ]

    assert read_calls(lines) == [
        Syscall("pwrite64", "10</x>", '10</x>, "a", 1, 8192', 1, started=1, ended=3),
        Syscall("fdatasync", "4</y>", "4</y>", -1, started=2, ended=5),
    ]


@pytest.mark.parametrize(
    "lines",
    [
        [COMMAND, *commit("a"), *commit("b"), OK],
        [COMMAND, *commit("b"), *commit("c"), OK, *commit("a")],
        [COMMAND, page("a"), page("c"), sync("c"), sync("a"), meta("a"), meta("c"), OK],
        [COMMAND, *commit("a"), page("b"), sync("b"), meta("b", descriptor=10), sync("b"), OK],
        [COMMAND, '90 sendto(8<socket:[2]>, "+OK\\r\\n", 5, 0, NULL, 0) = 5', *commit("a"), *commit("b"), OK],
        [COMMAND, page("a"), *commit("a"), *commit("b"), OK],
        [COMMAND, *journal("a"), *journal("b"), OK],
        [COMMAND, *journal("c"), *commit("a"), OK, *commit("c")],
    ],
    ids=[
        *("leader first", "followers first", "mixed", "synced meta page", "another client's", "page written twice"),
        *("journals", "a journal and a log"),
    ],
)
def test_durable_write_is_accepted(lines: list[str]) -> None:
    """The nodes' calls may be interleaved in any order."""
    assert violations(*lines) == []


@pytest.mark.parametrize(
    "lines",
    [
        [COMMAND, OK, *commit("a"), *commit("b"), *commit("c")],
        [COMMAND, *commit("a"), OK, *commit("b")],
        [COMMAND, *commit("a"), page("b"), meta("b"), OK, sync("b")],
        [COMMAND, *commit("a"), page("b"), sync("b"), OK, meta("b")],
        [COMMAND, *commit("a"), page("b"), sync("b"), meta("b", descriptor=10), OK],
        [COMMAND, *commit("a"), page("b"), sync("b", result="-1 EIO (Input/output error)"), meta("b"), OK],
        [COMMAND, *commit("a"), page("b", result="-1 ENOSPC (No space left on device)"), sync("b"), meta("b"), OK],
        [COMMAND, *commit("a"), sync("b"), page("b"), meta("b"), OK],
        [COMMAND, *commit("a"), meta("b"), page("b"), sync("b"), OK],
        [COMMAND, *commit("a"), sync("b"), meta("b"), OK],
        [COMMAND, *commit("a"), *(line.replace("m1", "m2") for line in commit("b")), OK],
        [COMMAND, *commit("a"), *(line.replace("/log/", "/state.0/") for line in commit("b")), OK],
        [COMMAND, *commit("a"), *commit("a"), OK],
        [COMMAND, *commit("a"), *commit("b")],
        [COMMAND, *commit("a"), *journal("b")[:1], OK, *journal("b")[1:]],
        [COMMAND, *commit("a"), *reversed(journal("b")), OK],
        [COMMAND, *journal("a"), *commit("a"), OK],
    ],
    ids=[
        "at once",
        "leader alone",
        "no sync",
        "no meta page",
        "meta page not synced",
        "sync failed",
        "write failed",
        "sync before the write",
        "meta page before the sync",
        "never written",
        "another write",
        "another file",
        "twice the same node",
        "no acknowledgement",
        "no sync of the journal",
        "sync before the journal's write",
        "twice in the same node",
    ],
)
def test_an_early_acknowledgement_is_found(lines: list[str]) -> None:
    """Each of these traces could lose an acknowledged write in a power failure."""
    assert len(violations(*lines)) == 1


def test_sync_covers_only_writes_before_its_start() -> None:
    """A running sync may already have passed the page that is written."""
    lines = [
        f"1 fdatasync(10<{LOGS['a']}> <unfinished ...>",
        page("a"),
        "1 <... fdatasync resumed>) = 0",
        meta("a"),
    ]

    assert durable_at(read_calls(lines), LOGS["a"], SYNCHRONOUS, "m1") is None
    assert durable_at(read_calls([*lines, sync("a"), meta("a")]), LOGS["a"], SYNCHRONOUS, "m1") == 5


def test_acknowledgement_counts_from_the_start_of_the_send() -> None:
    """The client may receive it long before the call returns."""
    lines = [
        COMMAND,
        *commit("a"),
        page("b"),
        sync("b"),
        '90 sendto(7<socket:[1]>, "+OK\\r\\n", 5, 0, NULL, 0 <unfinished ...>',
        meta("b"),
        "90 <... sendto resumed>) = 5",
    ]

    assert len(violations(*lines)) == 1
