"""Cache database rows in each process, and invalidate all caches with a watch when a row changes.

python examples/database_cache.py
"""

import sqlite3
import threading

import huton

DATABASE = "data/people.sqlite"


class Cache:
    """A read-through cache of rows, invalidated by a watch."""

    def __init__(self, changed: huton.sync.Bucket) -> None:
        self._changed = changed
        self._rows: dict[str, str] = {}
        self._lock = threading.Lock()
        self._generation = 0

    def get(self, name: str) -> str:
        with self._lock:
            if name in self._rows:
                return self._rows[name]
            generation = self._generation
        with sqlite3.connect(DATABASE) as database:
            (birthday,) = database.execute("SELECT birthday FROM people WHERE name = ?", (name,)).fetchone()
        with self._lock:
            # Do not cache the row if an invalidation arrived during the query.
            if generation == self._generation:
                self._rows[name] = birthday
        return str(birthday)

    def set(self, name: str, birthday: str) -> None:
        with sqlite3.connect(DATABASE) as database:
            database.execute("REPLACE INTO people VALUES (?, ?)", (name, birthday))
        # The key only notifies the watchers, so it can expire soon.
        self._changed.set(name, b"", ttl=60)

    def follow(self, changes: huton.sync.Watch) -> None:
        for batch in changes:
            with self._lock:
                self._generation += 1
                if batch.reset:
                    self._rows.clear()
                for change in batch.changes:
                    self._rows.pop(change.key.decode(), None)


with huton.sync.open("data/cache") as node:
    node.wait_ready()
    with sqlite3.connect(DATABASE) as database:
        database.execute("CREATE TABLE IF NOT EXISTS people (name TEXT PRIMARY KEY, birthday TEXT)")
    changed = node.bucket("changed people")
    # In a real application, each cache is in its own process.
    one, other = Cache(changed), Cache(changed)
    with changed.watch() as first, changed.watch() as second:
        for cache, changes in ((one, first), (other, second)):
            threading.Thread(target=cache.follow, args=(changes,)).start()
        for birthday in ("1815", "10 December 1815"):
            one.set("ada", birthday)
            while other.get("ada") != birthday:
                pass
            print(birthday)
