"""SQLite connections that wait for locks in virtual time, and lose their transaction when their process crashes.

SQLite's busy handler sleeps in C, where the holder of the lock could never run. These connections turn it off, and
repeat the statement instead. Their functions for the current time and for random values follow the simulation too.
"""

from __future__ import annotations

import atexit
import os
import re
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any, Final, Literal
from weakref import WeakKeyDictionary, WeakSet, ref

from huton.testing.runtime.cooperative_thread import CooperativeThread, Killed, current, unsimulated
from huton.testing.runtime.threads import SimulatedProcess, user_process

CONNECT_PARAMETERS: Final = (
    *("database", "timeout", "detect_types", "isolation_level"),
    *("check_same_thread", "factory", "cached_statements", "uri"),
)

RETRY_DELAY_MAX_MS: Final = 100

ABANDONED_MAX: Final = 50
"""How many connections of ended servers stay open. The oldest is then closed.

Caches in libraries keep each copy of an application alive, so a long search would run out of file descriptors.
"""

_abandoned: Final[WeakKeyDictionary[sqlite3.Connection, None]] = WeakKeyDictionary()

READ: Final = re.compile(r"\bselect\b.*\bfrom\b", re.IGNORECASE | re.DOTALL)
COMMIT: Final = re.compile(r"\s*(commit|end|release)\b", re.IGNORECASE)
BUSY_TIMEOUT: Final = re.compile(r"\bpragma\b.*\bbusy_timeout\b", re.IGNORECASE | re.DOTALL)

TIME_FUNCTIONS: Final = {
    **dict.fromkeys(("date", "time", "datetime", "julianday"), (0,)),
    "strftime": (1,),
    **({"unixepoch": (0,)} if sqlite3.sqlite_version_info >= (3, 38) else {}),
    **({"timediff": (0, 1)} if sqlite3.sqlite_version_info >= (3, 43) else {}),
}
"""The positions of the time values among the arguments of each of SQLite's date and time functions."""

TIME_KEYWORDS: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}


@cache
def _plain_connection() -> sqlite3.Connection:
    """Return a connection that still has SQLite's own functions."""
    with unsimulated():
        plain = sqlite3.connect(":memory:", check_same_thread=False)
    atexit.register(plain.close)
    return plain


def _evaluate(expression: str, values: list[object]) -> Any:
    return _plain_connection().execute(f"select {expression}", values).fetchone()[0]


def _random_blob(size: object) -> bytes:
    return os.urandom(_evaluate("length(randomblob(?))", [size]))


def _keep_schema_trusted(action: int, name: str | None, value: str | None, *_: object) -> int:
    """Ignore ``pragma trusted_schema = off``, which would bar the replaced functions from defaults and indexes."""
    is_ignored = action == sqlite3.SQLITE_PRAGMA and value is not None and str(name).lower() == "trusted_schema"
    return sqlite3.SQLITE_IGNORE if is_ignored else sqlite3.SQLITE_OK


def _call_time_function(name: str, *args: object) -> object:
    """Call SQLite's own function *name*, with the caller's time in place of "now"."""
    values = list(args)
    for position in TIME_FUNCTIONS[name]:
        given = str(values[position]).lower() if position < len(values) else "now"
        if given in ("now", "subsec", "subsecond") and position <= len(values):
            now = datetime.fromtimestamp(time.time(), UTC).isoformat(timespec="milliseconds")
            values[position : position + 1] = [now] if given == "now" else [now, given]
    return _evaluate(f"{name}({', '.join('?' * len(values))})", values)


def _connect(real: Callable[..., Any], thread: CooperativeThread, *args: Any, **kwargs: Any) -> Any:
    connection = _open(real, *args, **kwargs)
    if isinstance(connection, sqlite3.Connection):
        define: Any = partial(sqlite3.Connection.create_function, connection)
        # Indexes and constraints accept only deterministic functions. SQLite's own are, within one statement.
        for name in TIME_FUNCTIONS:
            define(name, -1, partial(_call_time_function, name), deterministic=True)
        for keyword, name in TIME_KEYWORDS.items():
            define(keyword, 0, partial(_call_time_function, name), deterministic=True)
        define("random", 0, lambda: int.from_bytes(os.urandom(8), signed=True))
        define("randomblob", 1, _random_blob)
        sqlite3.Connection.set_authorizer(connection, _keep_schema_trusted)
    return connection


def _open(real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    options = dict(zip(CONNECT_PARAMETERS, args, strict=False), **kwargs)
    factory = options.get("factory", sqlite3.Connection)
    if (database := options.pop("database", "")) in ("", ":memory:") or not isinstance(factory, type):
        return real(*args, **kwargs)
    # The scheduler's thread must be able to roll back, so ``_Session`` checks the thread.
    connection = real(database, **{**options, "factory": _mix(_Connection, factory), "check_same_thread": False})
    connection._huton = _Session(connection, check_same_thread=options.get("check_same_thread", True))
    return connection


@cache
def _mix(ours: type, theirs: type) -> type:
    """Return a subclass of both classes, in which the calls of *theirs* to ``super()`` reach *ours*."""
    if issubclass(ours, theirs):
        return ours
    return theirs if issubclass(theirs, ours) else type(theirs.__name__, (theirs, ours), {})


class _Session:
    """The simulated state of one connection. It does not keep the connection open."""

    def __init__(self, connection: sqlite3.Connection, *, check_same_thread: bool) -> None:
        self._connection = ref(connection)
        self._thread = threading.current_thread() if check_same_thread else None
        self._process: SimulatedProcess | None = None
        self._has_read = False
        self._timeout_ms = _swap_timeout(connection, 0)
        self.cursors: Final[WeakSet[sqlite3.Cursor]] = WeakSet()

    def run[T](self, connection: sqlite3.Connection, sql: str, function: Callable[[], T]) -> T:
        """Call *function*, which executes *sql*, until it gets its lock or the busy timeout has passed."""
        self._check_caller()
        _abandoned.pop(connection, None)
        if BUSY_TIMEOUT.search(sql):
            _swap_timeout(connection, self._timeout_ms)
            try:
                return function()
            finally:
                self._timeout_ms = _swap_timeout(connection, 0)
        self._has_read &= connection.in_transaction
        # A transaction that has read does not wait for the write lock, because that could deadlock.
        is_commit = COMMIT.match(sql) is not None
        timeout_ms, waited_ms = self._timeout_ms if is_commit or not self._has_read else 0, 0
        while True:
            try:
                result = function()
            except sqlite3.OperationalError as error:
                if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_BUSY or waited_ms >= timeout_ms:
                    raise
            else:
                self._has_read = not is_commit and (self._has_read or READ.search(sql) is not None)
                return result
            delay_ms = min(waited_ms + 1, RETRY_DELAY_MAX_MS, timeout_ms - waited_ms)
            waited_ms += delay_ms
            time.sleep(delay_ms / 1000)
            self._check_caller()

    def _check_caller(self) -> None:
        if self._thread not in (None, threading.current_thread()):
            raise sqlite3.ProgrammingError("SQLite objects created in a thread can only be used in that same thread")
        process, thread = user_process(), current.thread
        if process is not None and process.member is not None and thread is not None and thread.terminating:
            raise Killed
        if process is not None and process is not self._process:
            process.resources.callback(self._release, process)
        self._process = process

    def _release(self, process: SimulatedProcess) -> None:
        """Free the locks if *process* was the last user. A pool in a shared module may still need the connection."""
        if self._process is process and (connection := self._connection()) is not None:
            self._process = None
            with suppress(sqlite3.ProgrammingError):  # It is closed.
                for cursor in self.cursors:
                    with suppress(sqlite3.ProgrammingError):
                        sqlite3.Cursor.execute(cursor, "")  # Unread rows hold a lock.
                if connection.in_transaction:
                    sqlite3.Connection.rollback(connection)
                if connection.in_transaction and getattr(connection, "autocommit", None) is True:
                    sqlite3.Cursor(connection).execute("rollback")
                if sqlite3.Cursor(connection).execute("pragma locking_mode").fetchall() == [("exclusive",)]:
                    sqlite3.Connection.close(connection)
                elif process.program.is_server:
                    _abandoned[connection] = None
            for oldest in list(_abandoned)[:-ABANDONED_MAX]:
                del _abandoned[oldest]
                sqlite3.Connection.close(oldest)


def _swap_timeout(connection: sqlite3.Connection, timeout_ms: int) -> int:
    """Set SQLite's own busy timeout, and return the previous one."""
    cursor = sqlite3.Cursor(connection)
    [(previous,)] = cursor.execute("pragma busy_timeout")
    cursor.execute(f"pragma busy_timeout = {timeout_ms}").close()
    return int(previous)


def _run[T](connection: Any, sql: str, function: Callable[[], T]) -> T:
    session: _Session | None = connection._huton
    return function() if session is None else session.run(connection, sql, function)


class _Connection(sqlite3.Connection):
    _huton: _Session | None = None
    """None while the constructor runs."""

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        cursor = super().cursor(_mix(_Cursor, factory) if isinstance(factory, type) else factory)
        if self._huton is not None:
            self._huton.cursors.add(cursor)
        return cursor

    def execute(self, *args: Any) -> Any:
        return _Connection.cursor(self).execute(*args)

    def executemany(self, *args: Any) -> Any:
        return _Connection.cursor(self).executemany(*args)

    def executescript(self, *args: Any) -> Any:
        return _Connection.cursor(self).executescript(*args)

    def commit(self) -> None:
        _run(self, "commit", super().commit)

    def __exit__(self, *exc_info: Any) -> Literal[False]:
        if exc_info[0] is not None:
            return super().__exit__(*exc_info)
        try:
            _Connection.commit(self)
        except sqlite3.Error:
            super().rollback()
            raise
        return False


class _Cursor(sqlite3.Cursor):
    def execute(self, sql: str, /, *args: Any) -> Any:
        return _run(self.connection, sql, partial(super().execute, sql, *args))

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Any:
        # Only the first row can find the database locked, because no other thread runs between rows.
        return _run(self.connection, sql, partial(super().executemany, sql, list(rows)))

    def executescript(self, script: str, /) -> Any:
        """Run the statements one by one, so that a wait repeats only one of them."""
        connection, level = self.connection, self.connection.isolation_level
        _run(connection, "commit", partial(super().executescript, ""))
        begins_implicitly = level is not None and not isinstance(getattr(connection, "autocommit", None), bool)
        if begins_implicitly:
            connection.isolation_level = None
        try:
            for statement in _split(script):
                sqlite3.Cursor.fetchall(_Cursor.execute(self, statement))
        finally:
            if begins_implicitly:
                connection.isolation_level = level
        return self


def _split(script: str) -> Iterator[str]:
    start = 0
    for semicolon in re.finditer(";", script):
        if sqlite3.complete_statement(statement := script[start : semicolon.end()]):
            yield statement
            start = semicolon.end()
    yield script[start:]


SQLITE_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {sqlite3.connect: partial(_connect, sqlite3.connect)}
