"""String keys, default values and codecs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from huton._api.open import open_node
from huton.errors import CompareFailed, InvalidRequest
from tests.runtime.node.cluster import single_node_config

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_str_keys_are_encoded_as_utf_8(tmp_path: Path) -> None:
    """Every method accepts str keys, and returns keys as bytes."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("büro")
        revision = await bucket.set("zoë", b"1")
        await bucket.compare_and_set("zoë", b"2", expected_revision=revision)
        await bucket.set_many({"ana": b"a", "zed": b"z"})

        assert await bucket.increment("zoë") == 3
        assert await bucket.get("zoë".encode()) == bucket.get_local("zoë") == b"3"
        assert [entry.key for entry in await bucket.scan("z", start="zed", stop="zz")] == [b"zed", "zoë".encode()]
        assert [entry.key for entry in bucket.scan_local("z", limit=1)] == [b"zed"]
        async with node.view() as view:
            assert [entry and entry.value for entry in view.bucket("büro").get_many(["ana", b"zed"])] == [b"a", b"z"]
            assert [entry.key for entry in view.bucket("büro").scan("zo")] == ["zoë".encode()]
        assert await node.buckets() == ["büro".encode()]
        assert await bucket.delete("zoë", "ana", "zed") == 3
        assert await node.buckets() == []


async def test_get_returns_default_only_for_missing_keys(tmp_path: Path) -> None:
    """As with ``dict.get``, an empty or null value is returned instead of the default."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        plain, coded = node.bucket("plain"), node.bucket("coded", codec="json")
        await plain.set("empty", b"")
        await coded.set("null", None)

        assert await plain.get("x", b"none") == plain.get_local("x", b"none") == b"none"
        assert await plain.get("empty", b"none") == plain.get_local("empty", b"none") == b""
        assert await coded.get("x", [1]) == coded.get_local("x", [1]) == [1]
        assert [await coded.get("null", 1), coded.get_local("null", 1)] == [None, None]
        async with node.view() as view:
            assert [view.bucket("plain").get(key, 7) for key in ("x", "empty")] == [7, b""]


async def test_invalid_keys_and_values_are_rejected(tmp_path: Path) -> None:
    """The error message names the problem."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        with pytest.raises(InvalidRequest, match="UTF-8"):
            await bucket.get("\ud800")
        with pytest.raises(InvalidRequest, match=r"got 8,?194"):
            bucket.get_local("ü" * 4097)
        with pytest.raises(InvalidRequest, match="list of keys, got 'ana'"):
            await bucket.get_many("ana")
        with pytest.raises(InvalidRequest, match="twice"):
            twice: dict[str | bytes, bytes] = {"ana": b"1", b"ana": b"2"}
            await bucket.set_many(twice)
        # A type checker would reject these calls.
        with pytest.raises(InvalidRequest, match="bytes or str, got int"):
            await bucket.get(1)  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match=r"value of type bytes.*codec.* got str"):
            await bucket.set("k", "v")  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match=r"expected a dict .* got list"):
            await bucket.set_many([("k", b"v")])  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match="list of keys, got 1"):
            await bucket.get_many(1)  # type: ignore[arg-type]


async def test_json_codec_stores_plain_json(tmp_path: Path) -> None:
    """Any other program can parse the stored values as JSON."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        users = node.bucket("users", codec="json")
        ada = {"name": "Ada Çelik", "year": 1815, "tags": ["a", None, 1.5]}

        revision = await users.set("ada", ada)
        assert await users.get("ada") == users.get_local("ada") == ada
        assert (
            node.bucket("users").get_local("ada") == '{"name":"Ada Çelik","year":1815,"tags":["a",null,1.5]}'.encode()
        )
        with pytest.raises(CompareFailed):
            await users.set("ada", {}, only_if="absent")
        await users.compare_and_set("ada", 41, expected_revision=revision)
        assert await users.increment("ada") == await users.get("ada") == 42
        await users.set_many({"bob": None, "cleo": [1]})
        assert [(entry.key, entry.value) for entry in await users.scan("b")] == [(b"bob", None)]
        assert users.scan_local("b") == [await users.get_entry("bob")] == users.get_many_local(["bob"])
        assert await users.get_many(["cleo", "?"]) == [users.get_entry_local("cleo"), None]
        assert await users.get("?") is None
        assert await users.delete("bob") == 1
        assert await users.count() == users.count_local() == 2


async def test_codec_errors_are_reported_with_context(tmp_path: Path) -> None:
    """Encoding fails before anything is written; decoding fails for a value written without the codec."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        users = node.bucket("users", codec="json")
        for value in (b"bytes", {1, 2}, float("nan")):
            with pytest.raises(InvalidRequest, match="cannot encode"):
                await users.set("k", value)
        with pytest.raises(InvalidRequest, match="return bytes, got str"):
            await node.bucket("users", codec=(json.dumps, json.loads)).set("k", {})  # type: ignore[arg-type]  # deliberately wrong
        assert await users.count() == 0
        await node.bucket("users").set("k", b"{")
        with pytest.raises(InvalidRequest, match="cannot decode the value of b'k'"):
            await users.get("k")
        await users.set("l", 1)
        unreadable, readable = await users.scan()
        assert (unreadable.key, unreadable.version, readable.value) == (b"k", 1, 1)
        assert [unreadable, readable] == users.scan_local() != await node.bucket("users").scan()
        with pytest.raises(InvalidRequest, match="cannot decode the value of b'k'"):
            print(unreadable.value)
        with pytest.raises(InvalidRequest, match="codec is 'yaml'"):
            node.bucket("users", codec="yaml")  # type: ignore[call-overload]  # deliberately wrong


async def test_a_pair_of_functions_works_as_a_codec(tmp_path: Path) -> None:
    """The functions determine the type of the values."""

    def write(value: int) -> bytes:
        return value.to_bytes(8, "big")

    def read(data: bytes) -> int:
        return int.from_bytes(data, "big")

    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        numbers = node.bucket("numbers", codec=(write, read))
        await numbers.set("n", 258)
        assert await numbers.get("n") == 258
        assert node.bucket("numbers").get_local("n") == bytes((0, 0, 0, 0, 0, 0, 1, 2))
