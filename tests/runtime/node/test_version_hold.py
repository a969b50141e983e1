"""After an upgrade, data keeps its version until a call needs a newer one, or for seven days.

Most tests pretend that this code reads the next data version. No command needs that version yet, so the tests of
commands instead let the node hold versions 10 and 11.
"""

import shutil
import time
from contextlib import closing, suppress
from random import Random, SystemRandom

import attrs
import pytest
import redis

import huton.sync
from huton._api.open import open_node
from huton._runtime.backend.submit import require_version
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from huton._util.settings_table import SETTINGS
from huton._util.version import DATA_VERSION, DATA_VERSION_MIN, earliest_upgrade, oldest_release
from huton.cli.client.http_client import HttpClient
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.scripts.versions import script_version
from huton.errors import ConfigError, NotUpgraded
from huton.tasks import Tasks
from tests.compatibility.released.wall_clock import DAY_S, set_wall_clock
from tests.runtime.node.cluster import free_address, local_cluster, single_node_config
from tests.support.waiting import DEADLINE_S, until, wait_until
from tests.system.cluster.next_version import NEXT_VERSION, patch_data_version

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

WEEK_S = 7 * DAY_S


@pytest.fixture
def next_release(monkeypatch):
    patch_data_version(monkeypatch)


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock", "next_release")
@pytest.mark.parametrize("seed", [0, 1, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20)]])
@pytest.mark.parametrize("backups", ["none", "continuous"])
async def test_model_of_short_lives(tmp_path, monkeypatch, backups, seed):
    """Days pass between starts, settings change, calls need versions, and the directory is lost or recovered."""
    random, now = Random(f"{backups} {seed}"), int(time.time())
    version, deadline, writes = DATA_VERSION, now + WEEK_S, 0
    base = single_node_config(tmp_path / "data")
    if backups != "none":
        (folder := tmp_path / "backups").mkdir()
        base = attrs.evolve(base, backup_dir=folder, restore=folder)
    async with open_node(attrs.evolve(base, data_version=version)) as node:
        await node.wait_ready()
    for _ in range(7):
        setting = random.choice([None] * 10 + [DATA_VERSION] * 3 + [NEXT_VERSION])
        set_wall_clock(monkeypatch, now)
        if setting is not None or now > deadline:
            version = max(version, setting or NEXT_VERSION)
        async with open_node(attrs.evolve(base, data_version=setting)) as node:
            await node.wait_ready()
            await until(lambda: node.status().data_version >= version)  # noqa: B023  # called here
            if random.random() < 0.25:
                needed = random.choice([DATA_VERSION, NEXT_VERSION])
                if needed > max(version, setting or NEXT_VERSION):
                    with pytest.raises(NotUpgraded, match=f"the setting data_version is {setting}"):
                        await require_version(node._backend, needed)
                else:
                    await require_version(node._backend, needed)
                    version = max(version, needed)
            writes += 1
            assert await node.bucket("b").increment("writes") == writes
            status = node.status()
            assert (status.data_version, status.oldest_release) == (version, oldest_release(version))
            is_held = setting is None and version < NEXT_VERSION
            assert status.held_until == (pytest.approx(deadline, abs=DEADLINE_S * 10) if is_held else None)
        assert (base.data_dir / "format").read_text() == f"huton-data {version}\n"
        if backups == "none" and random.random() < 0.3:
            force_new_cluster(*open_salvaged_directories([base.data_dir], 1 << 30), 1 << 30, SystemRandom().randbytes)
        elif backups != "none" and random.random() < 0.6:
            shutil.rmtree(base.data_dir)
        now += random.choice([1, 2, 3]) * DAY_S - 7_200


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock", "next_release")
@pytest.mark.parametrize("loses_disk", [False, True])
async def test_a_start_with_a_clock_that_is_behind_does_not_shorten_the_hold(tmp_path, monkeypatch, loses_disk):
    now, config = 1_800_000_000, single_node_config(tmp_path / "data")
    if loses_disk:
        (folder := tmp_path / "backups").mkdir()
        config = attrs.evolve(config, backup_dir=folder, restore=folder)
    for setting, days in [(DATA_VERSION, 0), (None, 0), (None, -30), (None, 1)]:
        set_wall_clock(monkeypatch, now + days * DAY_S)
        async with open_node(attrs.evolve(config, data_version=setting)) as node:
            await node.bucket("b").increment("writes")
            status = node.status()
        if loses_disk:
            shutil.rmtree(config.data_dir)
    assert (status.data_version, status.held_until) == (DATA_VERSION, pytest.approx(now + WEEK_S, abs=DEADLINE_S * 10))


@pytest.mark.slow
@pytest.mark.usefixtures("next_release")
async def test_a_call_through_a_follower_raises_the_version_unless_a_member_holds_it(tmp_path):
    async with local_cluster(tmp_path, data_version=DATA_VERSION) as cluster:
        await cluster.node("n1").bucket("b").set("k", b"v")
        for name in cluster.names:
            await cluster.stop(name)
            setting = DATA_VERSION if name == "n3" else None
            cluster.configs[name] = attrs.evolve(cluster.configs[name], data_version=setting)
            await cluster.start(name)
            await cluster.node(name).wait_ready()
        nodes = list(cluster.nodes.values())
        await until(lambda: len({node.status().held_until for node in nodes[:2]}) == 1, "one time for all members")
        with pytest.raises(NotUpgraded, match="holds the data version with the setting"):
            await require_version(nodes[0]._backend, NEXT_VERSION)

        await cluster.stop("n3")
        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], data_version=None)
        await cluster.start("n3")
        await cluster.node("n3").bucket("b").set("k", b"w")
        assert {node.status().data_version for node in cluster.nodes.values()} == {DATA_VERSION}
        follower = next(node for node in cluster.nodes.values() if node.status().role != "leader")

        async def has_risen():
            with suppress(NotUpgraded):  # After a stall, the leader may not have heard from n3 yet.
                await require_version(follower._backend, NEXT_VERSION)
            return follower.status().data_version == NEXT_VERSION

        await until(has_risen)


def allow_version_10(monkeypatch):
    monkeypatch.setattr("huton._runtime.node.version_hold.DATA_VERSION_MIN", 10)
    monkeypatch.setitem(SETTINGS, "data_version", attrs.evolve(SETTINGS["data_version"], minimum=10))


@pytest.fixture(scope="module")
def version_10(tmp_path_factory):
    directory = tmp_path_factory.mktemp("version-10")
    with pytest.MonkeyPatch.context() as monkeypatch:
        allow_version_10(monkeypatch)
        with open_directory(directory, data_version=10) as node:
            node.bucket("b").set("k", b"v")
    return directory


def open_directory(directory, **settings):
    return huton.sync.open(directory, shared=False, timeout=DEADLINE_S, request_timeout=DEADLINE_S, **settings)


@attrs.frozen
class Clients:
    """A node, and clients of its other ports."""

    node: huton.sync.Node
    redis: redis.Redis
    http: HttpClient


@pytest.fixture
def held(version_10, tmp_path, monkeypatch):
    allow_version_10(monkeypatch)
    resp, http, bind = free_address(), free_address(), free_address()
    shutil.copytree(version_10, tmp_path / "data")
    with (
        open_directory(tmp_path / "data", resp=str(resp), http=str(http), bind=str(bind)) as node,
        closing(redis.Redis(resp.host, resp.port, socket_timeout=DEADLINE_S)) as client,
    ):
        yield Clients(node, client, HttpClient(http, timeout=DEADLINE_S))


def run_with_named_limit(node, *, in_transaction=False):
    tasks = Tasks(node)
    task = tasks.task(name="answer", limit=tasks.limit("api", total=1))(lambda: 1)
    run = node.transact(lambda t: task.using(transaction=t).enqueue()) if in_transaction else task.enqueue()
    tasks.work(burst=True)
    return run.result(DEADLINE_S)


def run_remotely(clients):
    with huton.sync.connect(str(clients.node.address), timeout=DEADLINE_S, request_timeout=DEADLINE_S) as node:
        return run_with_named_limit(node)


SETS_BIT = "redis.call('incr', 'n'); redis.call('setbit', 'k', 7, 1); return redis.call('incr', 'n') - 1"

CALLS_OF_VERSION_11 = {
    "write": lambda c: c.redis.setbit("k", 7, 1) + 1,
    "read": lambda c: c.redis.getbit("k", 7) + 1,
    "pipeline": lambda c: c.redis.pipeline(False).set("k", 0).setbit("k", 7, 1).decr("k", 0).execute()[2],
    "transaction": lambda c: c.redis.pipeline().setbit("k", 7, 1).getbit("k", 7).execute()[1],
    "script": lambda c: c.redis.eval(SETS_BIT, 0),
    "stored script": lambda c: c.redis.evalsha(c.redis.script_load(SETS_BIT), 0),
    "script in a transaction": lambda c: c.redis.pipeline().eval(SETS_BIT, 0).execute()[0],
    "reading script": lambda c: c.redis.eval_ro("return redis.call(ARGV[1], 'k') + 1", 0, "BITCOUNT"),
    "shard channel": lambda c: c.redis.spublish("news", "hello") + 1,
    "HTTP": lambda c: c.http.run_commands("b", [[b"SETBIT", b"new", b"7", b"1"]])["replies"][0] + 1,
    "named limit": lambda c: run_with_named_limit(c.node),
    "named limit in a transaction": lambda c: run_with_named_limit(c.node, in_transaction=True),
    "named limit through connect": run_remotely,
}


@pytest.mark.slow
@pytest.mark.parametrize("call", CALLS_OF_VERSION_11)
def test_a_call_raises_the_version_as_far_as_it_needs(held, call):
    assert held.node.status().data_version == 10
    assert CALLS_OF_VERSION_11[call](held) == 1
    assert (held.http.status()["data_version"], held.http.status()["oldest_release"]) == (11, "0.6.0")


@pytest.mark.slow
def test_calls_that_can_do_without_a_newer_version_keep_the_old_one(held):
    tasks = Tasks(held.node)
    run = tasks.task(name="answer")(lambda: 1).enqueue()
    tasks.work(burst=True)
    assert run.result(DEADLINE_S) == 1
    assert held.node.bucket("memo", codec="json").memoize(ttl=60, name="double")(lambda n: 2 * n)(2) == 4
    assert held.redis.eval("local bitcount = ARGV[1]; return redis.call('echo', bitcount)", 0, "getbit") == b"getbit"
    status = held.http.status()
    assert (status["data_version"], status["oldest_release"]) == (10, "0.4.0")
    assert status["held_until"] > time.time() + WEEK_S - DAY_S


@pytest.mark.slow
def test_only_a_bitfield_that_writes_needs_version_12_and_each_rise_is_logged(held, caplog):
    read = [b"BITFIELD", b"n", b"get", b"u8", b"0", b"GET", b"u8", b"8"]
    assert held.redis.execute_command(*read) == [0, 0]
    for is_transaction in (False, True):
        assert held.redis.pipeline(is_transaction).execute_command(*read).execute() == [[0, 0]]
    assert held.http.run_commands("b", [read])["replies"] == [[0, 0]]
    assert held.node.status().data_version == 11

    held.redis.execute_command(*read, "SET", "u8", 0, 1)
    assert held.node.status().data_version == 12
    wait_until(lambda: "rose from 10 to 11" in caplog.text and "rose from 11 to 12" in caplog.text)


@pytest.mark.slow
def test_a_revised_command_asks_for_its_version(held, monkeypatch):
    monkeypatch.setitem(TABLE, b"LPUSH", attrs.evolve(TABLE[b"LPUSH"], revised=12))
    assert held.redis.lpush("list", "element") == 1
    assert held.node.status().data_version == 12


@pytest.mark.parametrize(
    ("text", "arguments", "version"),
    [
        (b"return 1", [b"SETBIT"], 0),
        (b"return cmsgpack.pack(1)", [], 10),
        (b"return struct.size('d')", [], 12),
        (b"-- a struct's 'setbit'\nreturn 1 --[=[ ]]\n struct ]=]", [], 0),
        (b"local a, b = '\\'--', [[--]]; return struct.size('d')", [], 12),
        (b"--[[ it's ]] return struct.size('d')", [], 12),
        (b'redis.pcall("BitOp", "NOT", "a", "b")', [], 11),
        (b"redis.call(unpack(ARGV))", [b"setbit", b"k"], 11),
        (b"redis.call([[getbit]], 'k', 1)", [], 11),
    ],
)
def test_version_of_a_script(text, arguments, version):
    assert script_version(text, arguments) == version


def test_the_times_of_other_releases_and_of_unset_clocks_do_not_count():
    now = int(time.time() * 1000)
    upgrades = (DATA_VERSION, now + 1), (DATA_VERSION, now), (DATA_VERSION - 1, now - 1), (DATA_VERSION, 5_000), None
    assert earliest_upgrade(*upgrades) == (DATA_VERSION, now)


@pytest.mark.parametrize("version", [DATA_VERSION_MIN - 1, NEXT_VERSION])
def test_the_setting_must_be_a_version_that_can_be_held(tmp_path, version):
    with pytest.raises(ConfigError, match="data_version"):
        single_node_config(tmp_path, data_version=version)
