"""``huton import URL`` and ``huton export URL``, between a real agent and a real Redis."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs
import pytest
import redis
import trustme
from click.testing import CliRunner, Result

import huton
from huton.cli import main
from huton.cli.redis_copy import values
from huton.cli.redis_copy.copier import Copier
from huton.cli.redis_copy.stores import BucketStore, RedisStore
from huton.config import Address
from tests.support.agents import Agent, free_addresses, make_agents, stop_on_exit
from tests.support.pages import blocks_of
from tests.support.waiting import DEADLINE_S, wait_until

PROGRAM = shutil.which(os.environ.get("REDIS_SERVER", "redis-server"))
DAY_MS = 86_400_000

pytestmark = [pytest.mark.real_time, pytest.mark.skipif(PROGRAM is None, reason="needs redis-server")]


def is_listening(address: Address) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address.host, address.port)) == 0


@contextmanager
def run_redis(directory: Path, *options: str, port_option: str = "--port") -> Iterator[Address]:
    (address,) = free_addresses(1)
    command = [PROGRAM, "--bind", address.host, "--port", "0", port_option, str(address.port), "--save", "", *options]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: is_listening(address))
            yield address
        finally:
            process.kill()


def raw_client(address: Address) -> redis.Redis:
    client = redis.Redis(address.host, address.port, protocol=2, socket_timeout=DEADLINE_S)
    client.response_callbacks.clear()
    return client


@attrs.frozen
class Ends:
    """A Redis and an agent, and the command that copies between them."""

    agent: Agent
    address: Address
    source: redis.Redis
    target: redis.Redis
    verb: str = "import"

    def run(self, *options: str, url: str = "") -> Result:
        arguments = [self.verb, url or f"redis://{self.address}", "--address", str(self.agent.http), *options]
        return CliRunner().invoke(main, arguments, catch_exceptions=False)

    def copy(self, *options: str, url: str = "") -> tuple[dict[str, int], dict[str, str]]:
        """Return the totals that are not zero, and the reason for each reported key."""
        result = self.run("--json", *options, url=url)
        assert result.stdout, result.stderr
        *problems, totals = map(json.loads, result.stdout.splitlines())
        assert result.exit_code == bool(problems), result.stderr
        return {name: n for name, n in totals.items() if n}, {each["key"]: each["reason"] for each in problems}

    def after_write(self, patch: pytest.MonkeyPatch, name: bytes, action: Callable[[], object]) -> None:
        """Call *action* once, after the first write to the target that includes the command *name*."""
        store = BucketStore if self.verb == "import" else RedisStore
        write, actions = store.write, [action]

        def write_and_act(self: Any, commands: Any) -> Any:
            replies = write(self, commands)
            if actions and any(command[0] == name for command in commands):
                actions.pop()()
            return replies

        patch.setattr(store, "write", write_and_act)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ends]:
    directory = tmp_path_factory.mktemp("copy")
    (agent,) = make_agents(["solo"], directory)
    # Redis returns a compact hash whole, whatever the COUNT of the scan.
    with stop_on_exit([agent]), run_redis(directory, "--hash-max-listpack-entries", "10") as address:
        agent.start()
        agent.wait_ready()
        with raw_client(address) as source, raw_client(agent.resp) as target:
            yield Ends(agent, address, source, target)


@pytest.fixture
def inward(servers: Ends, monkeypatch: pytest.MonkeyPatch) -> Ends:
    """Empty servers for an import, with pages of 20 items."""
    monkeypatch.setattr(values, "PAGE_ITEMS", 20)
    monkeypatch.setattr("huton.cli.redis_copy.copier.TTL_TOLERANCE_S", DEADLINE_S)
    monkeypatch.setattr("huton.cli.redis_copy.stores.CONNECT_TIMEOUT_S", DEADLINE_S)
    servers.source.flushall()
    servers.target.flushall()
    return servers


@pytest.fixture
def outward(inward: Ends) -> Ends:
    return attrs.evolve(inward, source=inward.target, target=inward.source, verb="export")


@pytest.fixture(params=["inward", "outward"])
def ends(request: pytest.FixtureRequest) -> Ends:
    return request.getfixturevalue(request.param)


def send(client: redis.Redis, commands: str) -> list[Any]:
    return [client.execute_command(*command.split()) for command in commands.split(";")]


def fill(client: redis.Redis) -> None:
    """Write 11 keys: strings, and a small and a paged collection of each type but stream."""
    client.mset({"text": "v", b"\xff\0\r\n": bytes(range(256)), "empty": ""})
    for size in (3, 70):
        members = [b"", b"\xff", *(b"m%d" % number for number in range(size))]
        client.rpush(f"list{size}", *members, b"")
        client.sadd(f"set{size}", *members)
        client.hset(f"hash{size}", mapping={member: member[::-1] for member in members})
        client.zadd(f"zset{size}", {member: n / 3 for n, member in enumerate(members)} | {"a": "-inf", "b": 1e300})
    for key in ("text", "list3", "hash70"):
        client.pexpire(key, DAY_MS)


def dump(client: redis.Redis) -> dict[bytes, Any]:
    readers = {
        b"string": client.get,
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": lambda key: set(client.smembers(key)),
        b"hash": lambda key: values.to_dict(client.hgetall(key)),
        b"zset": lambda key: {
            m: float(s) for m, s in values.to_dict(client.zrange(key, 0, -1, withscores=True)).items()
        },
    }
    return {key: (readers[client.type(key)](key), round(client.pttl(key) / 3_600_000)) for key in client.keys("*")}


def test_all_types_replace_existing_keys_with_their_ttls(ends: Ends) -> None:
    fill(ends.source)
    expected = dump(ends.source)
    send(ends.target, "RPUSH list3 old; RPUSH list70 old; SET set70 old EX 86400; SADD text old; SET own kept")

    assert ends.copy() == ({"copied": 11, "replaced": 4, "equal": 11, "extra": 1}, {})
    assert dump(ends.target) == expected | {b"own": (b"kept", 0)}
    assert dump(ends.source) == expected


def test_a_dry_run_writes_nothing(ends: Ends) -> None:
    fill(ends.source)
    ends.target.set("text", "old")

    assert ends.copy("--dry-run") == ({"copied": 11, "replaced": 1, "dry_run": True}, {})
    assert dump(ends.target) == {b"text": (b"old", 0)}


def describe_stream(client: redis.Redis, key: str) -> list[Any]:
    info, entries, groups = send(client, f"XINFO STREAM {key}; XRANGE {key} - +; XINFO GROUPS {key}")
    pending = [send(client, f"XPENDING {key} {group[1].decode()} - + 99")[0] for group in groups]
    return [
        {name: value for name, value in values.to_dict(info).items() if not name.startswith(b"radix")},
        entries,
        groups,
        [[(id, consumer, idle // DAY_MS, count) for id, consumer, idle, count in rows] for rows in pending],
    ]


def test_streams_keep_ids_groups_and_pending_entries(ends: Ends) -> None:
    """Entries stay pending although they were trimmed or deleted."""
    for key in ("trimmed", "deleted"):
        send(ends.source, ";".join(f"XADD {key} {n}-1 f {n} f again" for n in range(1, 31)))
        send(
            ends.source,
            f"XGROUP CREATE {key} g 0; XGROUP CREATE {key} copy 0; XGROUP CREATE {key} late $;"
            f"XREADGROUP GROUP g ada COUNT 25 STREAMS {key} >; XREADGROUP GROUP copy bob STREAMS {key} >;"
            f"XACK {key} g 5-1; XCLAIM {key} g eve 0 7-1 IDLE {DAY_MS * 3 // 2} RETRYCOUNT 9;"
            f"XGROUP CREATECONSUMER {key} g idle; XTRIM {key} MINID 3",
        )
    send(ends.source, "XDEL deleted 9-1 30-1; XGROUP CREATE new g 0 MKSTREAM; XADD drained MAXLEN 0 5-5 f v")
    send(ends.source, f"XADD full {2**64 - 1}-{2**64 - 1} f v; XADD trimmed 99-1 f v")
    send(ends.target, "XADD trimmed 500-1 f old")

    assert ends.copy() == ({"copied": 5, "replaced": 1, "equal": 5}, {})
    for key in ("trimmed", "deleted", "new", "drained", "full"):
        assert describe_stream(ends.target, key) == describe_stream(ends.source, key)


def test_pending_entries_above_the_last_id_are_copied_or_named(ends: Ends) -> None:
    for key in ("empty", "refilled"):
        send(ends.source, f"XADD {key} 5 f v; XGROUP CREATE {key} g 0; XREADGROUP GROUP g ada STREAMS {key} >")
        send(ends.source, f"XTRIM {key} MAXLEN 0; XSETID {key} 1")
    send(ends.source, "XADD refilled 2 f v")

    assert list(ends.copy()[1]) == ["refilled"]
    assert describe_stream(ends.target, "empty") == describe_stream(ends.source, "empty")


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_keys_beyond_the_limits_are_named(inward: Ends, options: tuple[str, ...]) -> None:
    huge = bytes((8 << 20) + 1)
    inward.source.mset({"": "v", "k" * 8193: "v", "huge": huge})
    inward.source.rpush("list", "first", huge)
    inward.source.rpush("k" * 8192, *range(50))

    totals, problems = inward.copy(*options)

    assert (totals["copied"], totals["skipped"], "different" in totals) == (1, 4, False)
    assert problems == {
        "": "expected a key of 1 to 8,192 bytes, got 0",
        "k" * 8193: "expected a key of 1 to 8,192 bytes, got 8,193",
        **dict.fromkeys(("huge", "list"), "expected a value or element of at most 8,388,608 bytes, got 8,388,609"),
    }
    assert inward.target.keys() == ([] if options else [b"k" * 8192])


def test_a_key_that_the_node_refuses_does_not_stop_its_page(inward: Ends) -> None:
    send(inward.source, f"SET a v; SET b v PX {9 * 10**18}; SET c v")

    totals, problems = inward.copy()

    assert (totals, list(problems)) == ({"copied": 2, "skipped": 1, "equal": 2}, ["b"])


def test_module_types_and_field_ttls_are_named(inward: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    """Redis 7.2 has neither, so the test replaces its replies."""
    fill(inward.source)
    inward.source.hset("plain", "f", "v")
    read = RedisStore.read

    def fake(command: tuple[bytes, ...], reply: Any) -> Any:
        if command[0] == b"HPTTL":
            return [5_000 if field == b"m1" else -1 for field in command[4:]]
        return b"ReJSON-RL" if command == (b"TYPE", b"text") else reply

    monkeypatch.setattr(
        RedisStore, "read", lambda self, commands: list(map(fake, commands, read(self, commands), strict=False))
    )

    assert inward.copy()[1] == {
        "text": "the type ReJSON-RL is not supported",
        **dict.fromkeys(("hash3", "hash70"), "TTLs on the fields of a hash are not supported"),
    }


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit], ids=["interrupted", "killed"])
def test_an_interrupted_copy_can_be_repeated(ends: Ends, monkeypatch: pytest.MonkeyPatch, error: type) -> None:
    def stop() -> None:
        raise error(1)

    ends.source.rpush("list", *range(90))
    ends.target.rpush("list", "old")
    ends.after_write(monkeypatch, b"RPUSH", stop)

    assert ends.run().exit_code
    left = dump(ends.target)
    assert left.pop(b"list") == ([b"old"], 0)
    assert [hours for _, hours in left.values()] == ([1] if error is SystemExit else [])

    assert ends.run().exit_code == 0
    assert dump(ends.target) == dump(ends.source)


def test_an_evicted_part_is_never_published(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    ends.source.rpush("list", *range(90))
    ends.after_write(monkeypatch, b"RPUSH", ends.target.flushdb)

    assert "evicted" in ends.copy()[1]["list"]
    assert ends.target.keys() == []


def test_keys_that_vanish_are_counted(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    ends.source.rpush("list", *range(90))
    send(ends.source, "SET text v; SADD set m")
    ends.after_write(monkeypatch, b"RPUSH", ends.source.flushdb)

    assert ends.copy() == ({"vanished": 3}, {})
    assert ends.target.keys() == []


def test_a_key_may_expire_first_on_either_side(inward: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.cli.redis_copy.copier.TTL_TOLERANCE_S", 9_000)
    send(inward.source, "SET a v EX 8000; SET b v EX 8000")
    inward.after_write(monkeypatch, b"SET", lambda: (inward.source.delete("a"), inward.target.delete("b")))

    assert inward.copy() == ({"copied": 2}, {})


def test_the_comparison_names_each_change(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(ends.source)
    send(ends.source, "XADD s 1-1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >")
    changes = (
        "EXPIRE text 9000; EXPIRE empty 9000; SET new v; SET set3 v; LSET list3 1 x; LSET list70 44 x; XACK s g 1-1;"
        "HSET hash3 m1 x; HSET hash70 m9 x; ZINCRBY zset70 0.001 m9; SREM set70 m9; SADD set70 x"
    )
    compare = Copier.compare
    monkeypatch.setattr(Copier, "compare", lambda self: (send(ends.source, changes), compare(self)))

    assert ends.copy()[1].keys() == {change.split()[1] for change in changes.split(";")}


def test_eviction_by_the_target_is_reported(inward: Ends) -> None:
    inward.source.mset({f"k{number}": "v" * 1_000 for number in range(30)} | {"large": "v" * 20_000})
    inward.agent.client.set_size_limit("small", 10_000)

    planned, done = inward.run("--bucket", "small", "--dry-run"), inward.run("--bucket", "small")

    assert "evicts keys above 10,000 bytes, and the copied keys take about 33,920" in planned.stderr
    assert "skipped 'large': the value exceeds the target's size limit" in planned.stdout
    assert done.stdout.count("the target evicted it") == 30 - inward.agent.client.usage("small")["keys"] > 0


def test_a_full_redis_stops_the_export(outward: Ends, tmp_path: Path) -> None:
    outward.source.set("k", "v")
    with run_redis(tmp_path, "--maxmemory", "1") as address:
        result = outward.run(url=f"redis://{address}")

    assert (result.exit_code, "maxmemory" in result.stderr) == (3, True)


def test_a_closed_idle_connection_is_reopened(inward: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    inward.source.set("k", "v")
    inward.after_write(monkeypatch, b"MSET", lambda: send(inward.source, "CLIENT KILL TYPE normal"))

    assert inward.copy() == ({"copied": 1, "equal": 1}, {})


def test_database_and_prefix_select_the_keys(ends: Ends) -> None:
    send(ends.source, "SET other v; MSET a*[1 v ab[1 v; MOVE a*[1 3; MOVE ab[1 3")

    result = ends.run("--prefix", "a*[", url=f"redis://{ends.address}/3")

    assert "are not copied: 0 (1)\n" in result.stderr.replace("'", "")
    assert send(ends.target, "SELECT 3; KEYS *; SELECT 0; KEYS *")[1::2] == [[b"a*[1"], []]


def test_a_read_only_user_suffices(inward: Ends, tmp_path: Path) -> None:
    fill(inward.source)
    send(inward.source, "ACL SETUSER reader on >p@ss/# ~* +@read +@connection; PFADD visitors ada; XADD s 1-1 f v")
    (tmp_path / "password").write_text("p@ss/#\n")

    result = inward.run("--redis-password-file", str(tmp_path / "password"), url=f"redis://reader@{inward.address}")

    assert (result.exit_code, inward.target.dbsize()) == (0, 13)
    assert "refuses INFO" in result.stderr
    assert "HyperLogLogs kept as plain strings: 1" in result.stderr


def test_keys_that_the_user_may_not_read_are_named(inward: Ends) -> None:
    send(inward.source, "ACL SETUSER app on >pw ~app:* +@read; MSET app:k v hidden v")

    totals, problems = inward.copy(url=f"redis://app:pw@{inward.address}")

    assert (totals["equal"], "permissions" in problems["hidden"]) == (1, True)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("redis://nobody:s3cret@{}", "cannot log in"),
        ("redis://{}?password=s3cret", "database 0 of"),
        ("redis://{}/s3cret", "expected a URL"),
        ("redis://{0}#s3cret@{0}", "expected a URL"),
        ("redis://:[s3cret@{}", "expected a URL"),
        ("valkey://:s3cret@{}", "expected a URL"),
        ("redis://{}?s3cret", "unknown option"),
        ("redis://{}/99", "out of range"),
        ("prefix redis://:s3cret@{}", "extra argument"),
        ("redis://:s3cret@{} --format csv", "--format does not apply"),
    ],
)
def test_a_mistake_is_named_without_the_password(ends: Ends, arguments: str, message: str) -> None:
    url, *options = arguments.format(ends.address).split()

    result = ends.run(*options, url=url)

    assert (result.exit_code, message in result.stderr, "s3cret" in result.output) == (2, True, False), result.output


def test_tls_checks_the_certificate_and_the_host(inward: Ends, tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    options = ["--tls-cert-file", "server.pem", "--tls-key-file", "server.pem", "--tls-auth-clients", "no"]
    for host, code in (("127.0.0.1", 0), ("other.example", 3)):
        authority.issue_cert(host).private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
        with run_redis(tmp_path, *options, port_option="--tls-port") as address:
            assert inward.run(url=f"rediss://{address}?ssl_ca_certs={tmp_path}/ca.pem").exit_code == code
            assert "CERTIFICATE_VERIFY_FAILED" in inward.run(url=f"rediss://{address}").stderr


def test_a_redis_cluster_is_refused(inward: Ends, tmp_path: Path) -> None:
    with run_redis(tmp_path, "--cluster-enabled", "yes", "--cluster-port", str(free_addresses(1)[0].port)) as address:
        result = inward.run(url=f"redis://{address}")

    assert (result.exit_code, "Redis Cluster" in result.stderr) == (2, True)


def test_a_bucket_is_copied_to_another_but_not_to_itself(outward: Ends) -> None:
    fill(outward.source)

    assert "must differ" in outward.run(url=f"redis://{outward.agent.resp}").stderr
    assert outward.copy("--bucket", "0", url=f"redis://{outward.agent.resp}/1") == ({"copied": 11, "equal": 11}, {})


def test_the_missing_extra_is_named(inward: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "redis", None)

    assert "pip install 'huton[redis]'" in inward.run().stderr


@pytest.mark.slow
def test_large_values_are_read_a_few_at_a_time(inward: Ends) -> None:
    value = bytes(1 << 20)
    for number in range(20):
        inward.source.pipeline().set(number, value).rpush("list", value).hset(f"h{number}", "f", value).execute()
    tracemalloc.start()
    try:
        assert inward.copy("--dry-run")[0]["copied"] == 41
        assert tracemalloc.get_traced_memory()[1] < 15 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_import_into_a_closed_directory(inward: Ends, tmp_path: Path) -> None:
    fill(inward.source)
    with huton.sync.open(tmp_path / "data", shared=False):
        pass

    assert inward.copy("--data-dir", str(tmp_path / "data")) == ({"copied": 11, "equal": 11}, {})
    assert inward.target.keys() == []


def test_the_documented_example(inward: Ends) -> None:
    (text,) = (block.text for block in blocks_of("docs/operate/shell.md") if "redis://" in block.text)
    send(inward.source, "SET k v; RPUSH list v")
    for step in text.replace("old.example:6379", str(inward.address)).split("$ huton import ")[1:]:
        command, _, output = step.partition("\n")
        url, *options = shlex.split(command)

        assert url == f"redis://{inward.address}/0"
        assert inward.run(*options, url=url).output.strip() == output.strip()
