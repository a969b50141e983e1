"""The built-in scripts of well-known libraries, sent by the libraries themselves if they are installed."""

from __future__ import annotations

from functools import partial
from hashlib import sha1
from pathlib import Path
from threading import Thread

import pytest
import redis
from redis.lock import Lock

from huton._server.redis.scripting.known_scripts import SCRIPTS
from tests.server.harness import in_thread, open_servers
from tests.server.redis.scripting.counter_scripts import INCR, INCR_IF_PRESENT
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


RELEASE = "c3f8721cbb97f72bc19e972846bd7aaf91901658"


async def test_only_the_holder_can_change_a_redis_py_lock(tmp_path: Path) -> None:
    """Release, extend and reacquire check the token atomically."""
    async with open_servers(tmp_path) as servers:

        def lock() -> None:
            with servers.redis() as client:
                mine, theirs = (client.lock("nightly", timeout=600, blocking_timeout=0) for _ in range(2))
                assert (mine.acquire(), theirs.acquire()) == (True, False)
                assert mine.extend(600)
                assert 1_000_000 < client.pttl("nightly") <= 1200_000
                assert mine.extend(300, replace_ttl=True)
                assert client.pttl("nightly") <= 300_000
                assert mine.reacquire()
                assert 300_000 < client.pttl("nightly") <= 600_000
                assert mine.extend(0, replace_ttl=True)
                assert client.pttl("nightly") > 300_000
                theirs.local.token = b"theirs"
                for act in (theirs.release, partial(theirs.extend, 9), theirs.reacquire):
                    with pytest.raises(redis.exceptions.LockError):
                        act()
                mine.release()
                assert client.get("nightly") is None
                with client.lock("endless"):
                    assert client.ttl("endless") == -1

        await in_thread(lock)


@pytest.mark.slow
async def test_counter_scripts_lose_no_increments(tmp_path: Path) -> None:
    """Covers django-redis' incr and the fixed windows of limits."""
    async with open_servers(tmp_path) as servers:

        def add(client: redis.Redis) -> None:
            for _ in range(20):
                assert client.eval(INCR_IF_PRESENT, 1, "hits", 2) > 0

        def count() -> None:
            with servers.redis() as client:
                assert client.eval(INCR_IF_PRESENT, 1, "hits", 1) is None
                assert client.exists("hits") == 0
                client.set("hits", 0, ex=600)
                threads = [Thread(target=add, args=(client,), daemon=True) for _ in range(8)]
                for thread in threads:
                    thread.start()
                for thread in threads:
                    thread.join()
                assert client.get("hits") == b"320"
                assert 0 < client.ttl("hits") <= 600
                assert client.eval(INCR, 1, "new", 3) == 3
                window = "628bd136a573a06b346879695681af12ccef300f"
                assert [client.evalsha(window, 1, "LIMITER/a", 600, 1) for _ in range(3)] == [1, 2, 3]
                assert 0 < client.ttl("LIMITER/a") <= 600
                client.set("hits", "many")
                with pytest.raises(redis.ResponseError, match="not an integer"):
                    client.eval(INCR_IF_PRESENT, 1, "hits", 1)

        await in_thread(count)


async def test_windows_and_locks_of_other_libraries(tmp_path: Path) -> None:
    """Covers cashews, phpredis, aiocache, limits and the Node.js rate limiters."""
    window, unlock = "0f8a745c1b5efe281bd1299ea0d1b2994c6ae601", "b948f76fda6b97319d3426a2fb42b0d4f02c7146"
    unlock_session = "b70c2384248f88e6b75b9f89241a180f856ad852"
    set_if_equal, delete_matching = (
        "782e993d12091daacc7a3164ddf5c4624fe56042",
        "f2994557f1daca13bfef97c2a31ca4b174e031ca",
    )
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis(decode_responses=True) as client:
                assert [client.evalsha(window, 1, "hits", 1, 600_000) for _ in range(3)] == [1, 2, 3]
                assert 0 < client.pttl("hits") <= 600_000
                for script in (unlock, unlock_session):
                    client.set("lock", "mine")
                    assert [client.evalsha(script, 1, "lock", token) for token in ("theirs", "mine", "mine")] == [
                        0,
                        1,
                        0,
                    ]
                client.set("price", "3", ex=600)
                assert client.evalsha(set_if_equal, 1, "price", "4", "2") == 0
                assert client.evalsha(set_if_equal, 1, "price", "4", "3") == "OK"
                assert (client.get("price"), client.ttl("price")) == ("4", -1)
                assert client.evalsha(set_if_equal, 1, "price", "5", "4", "PX", 600_000) == "OK"
                assert (client.get("price"), 0 < client.pttl("price") <= 600_000) == ("5", True)
                with pytest.raises(redis.ResponseError, match="syntax error"):
                    client.evalsha(set_if_equal, 1, "price", "6", "5", "PX")
                client.mset({"LIMITS/a": 1, "LIMITS/b": 2})
                assert [client.evalsha(delete_matching, 1, "LIMITS*") for _ in range(2)] == [2, 0]
                assert client.keys() == ["hits", "price"]
                points, hit, hits = (
                    "a1de965f42e177aa339706bd580f049065eca79a",
                    "895b92e1712734e1b464999be23953485475357b",
                    "6aeb97ed6086dcdeafdc6fda3999a0d0e38ec96a",
                )
                assert client.evalsha(hits, 1, "ada") == [None, -2]
                for total, left in (
                    client.evalsha(points, 1, "ada", 1, 600),
                    client.evalsha(hit, 1, "ada", 600_000),
                    client.evalsha(hits, 1, "ada"),
                ):
                    assert 1 <= int(total) <= 2
                    assert 0 < left <= 600_000
                client.persist("ada")
                assert client.evalsha(hits, 1, "ada") == ["2", -1]
                assert client.evalsha(points, 1, "ada", 5, 600) == [7, 600_000]
                assert client.ttl("ada") > 0

        await in_thread(ask)


@pytest.mark.parametrize(
    ("library", "before", "amount", "gets_ttl"),
    [
        ("limits", None, 3, True),
        ("limits", 0, 3, True),
        ("limits", -2, 3, False),
        ("limits", 1, 1, False),
        ("cashews", None, 1, True),
        ("cashews", None, 3, False),
        ("cashews", 0, 1, True),
        ("cashews", -2, 3, True),
        ("cashews", 0, 3, False),
    ],
)
async def test_counter_scripts_set_the_ttl_by_the_sum(
    tmp_path: Path, library: str, before: int | None, amount: int, gets_ttl: bool
) -> None:
    """limits sets it if the sum equals the amount, and cashews if the sum is 1, whether or not the key is new."""
    script = {
        "limits": ("628bd136a573a06b346879695681af12ccef300f", 1, "hits", 600, amount),
        "cashews": ("0f8a745c1b5efe281bd1299ea0d1b2994c6ae601", 1, "hits", amount, 600_000),
    }[library]
    async with open_servers(tmp_path) as servers:

        def count() -> None:
            with servers.redis() as client:
                if before is not None:
                    client.set("hits", before, ex=1_000)
                assert client.evalsha(*script) == (before or 0) + amount
                assert (0 < client.ttl("hits") <= 600) == gets_ttl

        await in_thread(count)


async def test_non_positive_lock_ttl_follows_the_redis_py_version(tmp_path: Path) -> None:
    """Only the scripts of older redis-py versions delete the lock in this case."""
    token, old, new = "mine", ["a4e8783852e6b949f9ef3a97212805108459a890"], ["f335028e570b0f7f958d558097d9857b8dd9b09b"]
    old.append("1cac51482acf5858da00f6d685d68f886cd6b6b2")
    new.append("86adac77e1e4eac7090cbbe12386ad98a2b4124c")
    async with open_servers(tmp_path) as servers:

        def lock() -> None:
            with servers.redis() as client:
                for (extend, reacquire), stays in ((old, 0), (new, 1)):
                    for ask in (
                        partial(client.evalsha, extend, 1, "lock", token, -900_000, 0),
                        partial(client.evalsha, extend, 1, "lock", token, 0, 1),
                        partial(client.evalsha, reacquire, 1, "lock", token, 0),
                    ):
                        client.set("lock", token, ex=600)
                        assert (ask(), client.exists("lock")) == (1, stays)

        await in_thread(lock)


async def test_sliding_window_rate_limit(tmp_path: Path) -> None:
    """The previous window's weight decays, and the next call shifts the windows."""
    about = partial(pytest.approx, abs=DEADLINE_S)
    take, inspect = "e8ac2a60cb040b0dbb56815a1e9c6fd032ce62e7", "e7a0a27d4101baabb124af209bb0245197a359a1"
    async with open_servers(tmp_path) as servers:

        def count() -> None:
            with servers.redis() as client:
                hit = partial(client.evalsha, take, 2, "before", "now", 6, 100_000)
                reported = partial(client.evalsha, inspect, 2, "before", "now", 100_000)
                assert reported() == [None, -2, None, -2]
                assert (hit(7), hit(4), hit(3), hit(2), hit(1)) == (None, 1, None, 1, None)
                assert (client.get("now"), client.ttl("now")) == (b"6", about(200_000))
                # Half of the next window has passed, so 3 of the 6 hits still count.
                client.expire("now", 50_000)
                before, left, now, more = reported()
                assert (before, now, left / 1000, more / 1000) == (b"6", b"0", about(50_000), about(150_000))
                assert client.mget("before", "now") == [b"6", b"0"]
                assert (hit(5), hit(3), client.mget("before", "now")) == (None, 1, [b"6", b"3"])
                assert (client.ttl("before"), client.ttl("now")) == (about(50_000), about(150_000))
                client.expire("now", 50_000)
                assert (hit(6), client.mget("before", "now")) == (None, [b"3", b"0"])
                client.delete("before", "now")
                threads = [Thread(target=hit, args=(1,)) for _ in range(12)]
                for thread in threads:
                    thread.start()
                for thread in threads:
                    thread.join()
                assert client.get("now") == b"6"

        await in_thread(count)


async def test_fastapi_cache_clears_a_namespace(tmp_path: Path) -> None:
    """The namespace is embedded in the script's text."""
    async with open_servers(tmp_path) as servers:

        def forget() -> None:
            with servers.redis() as client:
                client.mset({"pages:1": 1, "pages:2": 2, "news:1": 3})
                text = "for i, name in ipairs(redis.call('KEYS', 'pages:*')) do redis.call('DEL', name); end"
                assert (client.eval(text, 0), client.keys()) == (None, [b"news:1"])

        await in_thread(forget)


@pytest.mark.slow
async def test_scripts_handle_extreme_arguments(tmp_path: Path) -> None:
    """Every script returns a reply or a regular error, whatever its arguments and stored value."""
    numbers = ["0", "-1", "1", str(2**63 - 1), str(-(2**63)), "x", ""]
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                for digest, (keys, least, _) in SCRIPTS.items():
                    for value in ("1", "mine"):
                        for arguments in {(first, *[number] * least) for number in numbers for first in ("mine", "1")}:
                            client.set("a", value, ex=600)
                            pipeline = client.pipeline(transaction=False)
                            pipeline.evalsha(digest, keys, *"ab"[:keys], *arguments[:least])
                            [answer] = pipeline.execute(raise_on_error=False)
                            assert not isinstance(answer, redis.ConnectionError), (digest, arguments)
                            if isinstance(answer, redis.ResponseError):
                                assert "internal" not in str(answer)
                assert client.ping()

        await in_thread(ask)


def test_installed_redis_py_scripts_are_supported() -> None:
    """redis-py has changed its scripts before."""
    scripts = (Lock.LUA_RELEASE_SCRIPT, Lock.LUA_EXTEND_SCRIPT, Lock.LUA_REACQUIRE_SCRIPT)

    assert [sha1(text.encode()).hexdigest() in SCRIPTS for text in scripts] == [True] * 3
