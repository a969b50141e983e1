"""Load and use the pickles of a release, then do the same with this code's pickles of the same objects.

Run this program in a directory with the contents of ``pickles.tgz``: a pickle of each public class, error, record and
handle, the module ``released_app``, and the data directories that the handles reach. ``pickles.json`` has the expected
results. The pickles named "copied" were made by cloudpickle, and contain bytecode for one version of Python.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import pickle
import pkgutil
import sys
from pathlib import Path

import attrs
import cloudpickle
import msgspec
import trio

import huton.sync
from tests.support.pickles import private_modules

HOME, ADDRESS = b"/tmp/huton-pickles-XXXXXXXX", b"127.0.0.1:23171"  # only a placeholder
"""Where the pickled nodes were. A replacement must have the same length."""

RENAMED = {"NoRoom": "NoSpace", "OrderRefused": "AdminRequestRefused", "RunsElsewhere": "DuplicateMember"}
"""The public names that classes had in the samples' releases, and their current ones."""


def find_class(public_name):
    module, _, name = public_name.replace(":", ".").rpartition(".")
    return pkgutil.resolve_name(f"{module}.{RENAMED.get(name, name)}")


def call(name, function, *args):
    async def wait():
        return await function(*args)

    if name.startswith("aio"):
        return asyncio.run(wait())
    return trio.run(wait) if name.startswith("trio") else function(*args)


def use(name, value):
    """Return what a program sees of *value*. The last word of *name* says what it is."""
    uses = {
        "node": lambda: call(name, value.bucket("raw").get, "k"),
        "bucket": lambda: call(name, value.get, "k"),
        "dict": lambda: call(name, value.copy),
        **dict.fromkeys(("set", "deque", "ranking"), lambda: call(name, value.count)),
        "queue": lambda: [value.name, call(name, value.counts).ready],
        "function": lambda: [call(name, value, 21), call(name, value.invalidate, 21) is None],
        "memoizer": lambda: value(lambda n: n + 1)(1),
        "task": lambda: [value.name, value.enqueue(*[1, 2] * ("add" in name)).info().status],
        "run": lambda: [value.id, value.result(timeout=60)],
        "tasks": lambda: len(value.runs("failed")),
    }
    return uses.get(name.split()[-1], lambda: value)()


def matches(value, expected):
    """Return whether *value* has all that its JSON form *expected* has. A later release may add fields."""
    if isinstance(value, BaseException):
        value = {"text": str(value), "args": value.args, **vars(value)}
    elif attrs.has(type(value)) or isinstance(value, msgspec.Struct):
        expected = {name: item for name, item in expected.items() if name != "handle_sigterm"}  # A removed setting.
        value = {name: getattr(value, name) for name in expected}
    if isinstance(value, dict):
        value = {str(key): item for key, item in value.items()}
        return all(matches(value[key], item) for key, item in expected.items())
    if isinstance(value, list | tuple):
        return len(value) == len(expected) and all(map(matches, value, expected, strict=False))
    return expected in (value, str(value), repr(value))


def check(name, value, expected):
    classes = expected["shows"] if inspect.isclass(value) else expected["is"]
    assert all(find_class(each) is (value if inspect.isclass(value) else type(value)) for each in classes)
    assert inspect.isclass(value) or matches(found := use(name, value), expected["shows"]), (found, expected)


def main(results, address):
    def relocate(data):
        return data.replace(HOME, b".".ljust(len(HOME), b"/")).replace(ADDRESS, address.encode())

    expected = json.loads(relocate(results.read_bytes()))
    assert len(expected["pickles"]) > 500
    for name, result in expected["pickles"].items():
        is_copied = name.startswith("copied")
        if is_copied and expected["python"] != list(sys.version_info[:2]):
            continue
        print(name, flush=True)
        value = pickle.loads(relocate(Path(f"{name}.pickle").read_bytes()))
        check(name, value, result)
        data = (cloudpickle if is_copied else pickle).dumps(value)
        check(name, pickle.loads(data), result)
        # cloudpickle copies the bytecode of a memoized function, and a function cannot prevent that.
        assert name == "copied memoized function" or not private_modules(data), private_modules(data)


if __name__ == "__main__":
    assert len(sys.argv[2]) == len(ADDRESS)
    with huton.sync.open("served", shared=False, bind=sys.argv[2], request_timeout=60):
        main(Path(sys.argv[1]), sys.argv[2])
