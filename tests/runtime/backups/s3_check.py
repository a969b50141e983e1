"""Backups on a real S3 server. ``nox -s s3`` runs these tests, which need obstore, uvicorn and SeaweedFS."""

from __future__ import annotations

import gzip
import itertools
import json
import logging
import os
import random
import shutil
import signal
import subprocess
import sys
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from subprocess import PIPE
from typing import Any, Final

import pytest
import trio

import huton
from huton._runtime import object_store
from huton._runtime.backups import outdated
from huton._runtime.backups import scheduler as backup_scheduler
from huton._util.object_url import parse_object_url
from huton.core.archive.lineage import list_backups
from tests.guarantees.mode_parity.cases import PATIENT, address
from tests.guarantees.mode_parity.other_program import other_program
from tests.runtime.backups.fake_node import stored_backups
from tests.support.agents import free_addresses
from tests.support.command import huton as run_command
from tests.support.s3 import BUCKET, KEY_ID, SECRET, FaultyProxy, open_bucket, run_s3_server
from tests.support.shared_nodes import owner_pid
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

LARGE: Final = random.Random(0).randbytes(6_275_000)
"""A value whose backup is transferred in two parts."""

OLD_NAME: Final = "huton-00000000-20200101T000000Z-1.backup"
LATER_NAME: Final = "huton-00000000-20210101T000000Z-2.backup"

PATIENT_HUTON: Final = f"""
import runpy, huton._runtime.object_store
huton._runtime.object_store.REQUEST_TIMEOUT_S = {10 * DEADLINE_S}
huton._runtime.object_store.RETRY_PERIOD_S = huton._runtime.object_store.RETRIES_MAX = 0
runpy.run_module("huton", run_name="__main__")
"""
"""The ``huton`` command, with S3 requests that do not time out during a test, and are not repeated."""


class Prefix:
    """One test's prefix. ``url`` reaches it through the proxy, and ``objects`` directly."""

    def __init__(self, endpoint: str, proxy: FaultyProxy) -> None:
        prefix = f"{os.urandom(4).hex()}/shöp 1"
        self.proxy = proxy
        self.objects = open_bucket(endpoint, prefix)
        self.url = f"s3://{BUCKET}/{prefix}?endpoint={proxy.endpoint}"
        self.automatic = {"restore": self.url, "backup_url": self.url}

    def url_of(self, name: str) -> str:
        return self.url.replace("?", f"/{name}?")

    def names(self) -> set[str]:
        return {item["path"] for item in self.objects.list().collect()}


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        # Without keys, the client would ask the machine's metadata service for some.
        patch.setenv("AWS_ACCESS_KEY_ID", KEY_ID)
        patch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
        with run_s3_server(tmp_path_factory.mktemp("s3")) as endpoint:
            yield endpoint


@pytest.fixture
def s3(endpoint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Prefix]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(object_store, "REQUEST_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(backup_scheduler, "FINAL_BACKUP_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(outdated, "RESPONSE_WAIT_S", DEADLINE_S)
    with FaultyProxy(endpoint) as proxy:
        yield Prefix(endpoint, proxy)


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    with open_node(tmp_path_factory.mktemp("source")) as db:
        db.bucket("b").set("k", LARGE)
        return b"".join(db.backup())


def open_node(path: str | Path, **settings: Any) -> huton.sync.Node:
    return huton.sync.open(path, **{"shared": False, "request_timeout": DEADLINE_S, **settings})


def has_the_data(path: str, **settings: Any) -> bool:
    with open_node(path, **settings) as db:
        return db.bucket("b").get("k") == LARGE


def wait_for_error(db: huton.sync.Node, text: str) -> None:
    wait_until(lambda: text in (db.metrics().backups.error or ""), lambda: f"{text!r} in {db.metrics().backups}")


@contextmanager
def run_agent(*options: str) -> Iterator[subprocess.Popen[bytes]]:
    common = ("--name=main", "--data-dir=data", "--bind=127.0.0.1:0", "--http=off", "--resp=off")
    with subprocess.Popen([sys.executable, "-c", PATIENT_HUTON, "agent", *common, *options]) as agent:
        try:
            yield agent
        finally:
            agent.kill()


@pytest.mark.parametrize("shared", [False, True])
def test_one_configuration_starts_empty_and_later_restores(s3: Prefix, shared: bool) -> None:
    with open_node("first", shared=shared, backup_interval=2, **s3.automatic) as db:
        db.bucket("b").set("k", LARGE)
        wait_until(lambda: db.metrics().backups.keys == 1)

    assert has_the_data("second", shared=shared, **s3.automatic)
    wait_until(lambda: not list(Path("second").rglob("*.backup")))
    s3.proxy.fault = lambda _: True
    with pytest.raises(huton.ConfigError, match="403"):
        open_node("second", **s3.automatic)


def test_django_settings_restore_and_back_up(s3: Prefix, backup: bytes) -> None:
    s3.objects.put(OLD_NAME, backup)
    options = {**s3.automatic, "request_timeout": DEADLINE_S}
    cache = {"BACKEND": "huton.contrib.django.HutonCache", "LOCATION": "data", "OPTIONS": options}
    program = (
        f"from django.conf import settings; settings.configure(CACHES={{'default': {cache}}})\n"
        "from django.core.cache import cache\n"
        "import select\n"
        "while not select.select([0], [], [], 0.1)[0]: cache.get('k')"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE):
        wait_until(lambda: list_backups(s3.names() - {OLD_NAME}))

    assert has_the_data("copy", restore=s3.url)


def test_commands_restore_back_up_and_verify(s3: Prefix, backup: bytes) -> None:
    s3.objects.put("manual.gz", gzip.compress(backup))
    assert run_command("restore", s3.url_of("manual.gz"), "--data-dir=data").returncode == 0
    again = run_command("restore", s3.url, "--data-dir=data")
    written = json.loads(run_command("backup", s3.url, "--data-dir=data", "--json").stdout)

    assert (again.returncode, b"already belongs to a cluster" in again.stderr) == (2, True)
    assert json.loads(run_command("backup", "--verify", s3.url, "--json").stdout) == written
    assert has_the_data("copy", restore=s3.url)


def test_retention_deletes_only_this_clusters_backups(s3: Prefix) -> None:
    """The server need not support bulk deletion."""
    s3.proxy.fault = lambda request: "?delete" in request
    with open_node("data", backup_url=s3.url, backup_interval=1, backup_keep=2) as db:
        wait_until(lambda: db.metrics().backups.file is not None)
        first = db.metrics().backups.file
        others = {OLD_NAME, f"kept/{first}", f"kept-{first}"}
        for name in others:
            s3.objects.put(name, b"other")
        wait_until(lambda: first not in s3.names())
        s3.proxy.fault = lambda request: request.startswith("PUT")
        wait_for_error(db, "403")

        assert others <= s3.names()
        assert len({name for name in s3.names() - others if not name.startswith("huton-timelines/")}) == 2


def test_unrecorded_upload_is_found_unless_it_is_damaged(s3: Prefix) -> None:
    with open_node("data", backup_url=s3.url, backup_interval=300 * 86_400) as db:
        wait_until(lambda: db.metrics().backups.file is not None)
        name, cluster_id = db.metrics().backups.file, db.status().cluster_id
    target = stored_backups(huton.Config(name="b", data_dir="data", backup_url=s3.url), cluster_id)

    assert trio.run(target.find, 0, 2**63).name == name
    s3.objects.put(name, b"damaged")
    assert trio.run(target.find, 0, 2**63) is None


def test_failed_upload_leaves_no_object_and_reveals_no_key(
    s3: Prefix, backup: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    Path("file").write_bytes(backup)
    s3.proxy.fault = lambda request: "partNumber=2" in request
    with open_node("data", restore="file", backup_url=s3.url, backup_interval=2) as db:
        wait_for_error(db, "403 Forbidden (AccessDenied)")
        assert (list_backups(s3.names()), db.metrics().backups.file) == ([], None)
        assert "dummy" not in caplog.text + repr(db.metrics())

        s3.proxy.fault = lambda _: False
        wait_until(lambda: db.metrics().backups.keys == 1)


@pytest.mark.parametrize("reason", ["AccessDenied", "did not respond", "Connection refused", "NoSuchBucket"])
def test_failed_listing_is_not_an_empty_prefix(s3: Prefix, reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "RETRIES_MAX", 0)
    monkeypatch.setattr(object_store, "RETRY_PERIOD_S", 0)
    url = s3.url
    if reason == "AccessDenied":
        s3.proxy.fault = lambda request: "list-type" in request
    elif reason == "did not respond":
        monkeypatch.setattr(object_store, "REQUEST_TIMEOUT_S", 0.5)
        s3.proxy.hang_on("list-type")
    elif reason == "Connection refused":
        s3.proxy.server_close()
    else:
        url = url.replace(BUCKET, "missing")

    with pytest.raises(huton.ConfigError, match=reason) as caught:
        open_node("data", restore=url, backup_url=url)
    assert isinstance(caught.value, huton.BackupUnavailable) == (reason in ("did not respond", "Connection refused"))
    assert "dummy" not in "".join(traceback.format_exception(caught.value))


def test_only_an_own_prefix_without_any_backup_starts_empty(s3: Prefix) -> None:
    with pytest.raises(huton.ConfigError, match="is no backup"):
        open_node("data", restore=s3.url)
    s3.objects.put("manual.backup", b"data")
    with pytest.raises(huton.ConfigError, match="is no backup named"):
        open_node("data", **s3.automatic)


def test_damaged_newest_backup_names_the_previous_one(s3: Prefix, backup: bytes) -> None:
    s3.objects.put(OLD_NAME, backup)
    s3.objects.put(LATER_NAME, backup[:-1])

    with pytest.raises(huton.ConfigError, match=f"{LATER_NAME}: the backup is truncated.*{OLD_NAME}"):
        open_node("data", **s3.automatic)
    assert has_the_data("data", restore=f"{s3.url}&before=2020-06-01")


def test_restore_on_a_full_disk_fails(s3: Prefix, backup: bytes) -> None:
    s3.objects.put(OLD_NAME, backup)
    with pytest.raises(huton.ConfigError, match="disk is almost full"):
        open_node("data", restore=s3.url, disk_reserve_bytes=2**60)


def test_only_one_of_two_simultaneous_restores_starts(s3: Prefix, backup: bytes) -> None:
    s3.objects.put(OLD_NAME, backup)
    s3.proxy.hang_on(OLD_NAME)
    with ThreadPoolExecutor() as pool:
        slower = pool.submit(has_the_data, "slower", **s3.automatic)
        try:
            assert s3.proxy.hanging.wait(DEADLINE_S)
            s3.proxy.fault = lambda _: False
            with open_node("faster", **s3.automatic) as db:
                db.bucket("b").set("other", b"")
        finally:
            s3.proxy.released.set()
        with pytest.raises(huton.ConfigError, match=r"a later instance has started|claim is missing"):
            slower.result()


def test_short_lived_process_leaves_the_prefix_to_the_service(s3: Prefix) -> None:
    with open_node("service", **s3.automatic) as service:
        wait_until(lambda: service.metrics().backups.file)
        with open_node("job", shared=True, **s3.automatic) as job:
            assert job.bucket("b").get("k") is None
            wait_until(lambda: job.metrics().backups.file)
        service.bucket("b").set("k", LARGE)

    assert has_the_data("replacement", **s3.automatic)


def test_restore_outlasts_error_replies_and_a_stalled_request(
    s3: Prefix, backup: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_store, "RETRIES_MAX", 0)
    monkeypatch.setattr(object_store, "RETRY_DELAY_S", 0.01)
    monkeypatch.setattr(object_store, "RETRY_PERIOD_S", DEADLINE_S)
    monkeypatch.setattr(object_store, "REQUEST_TIMEOUT_S", 1)
    s3.objects.put(OLD_NAME, backup)
    faults = [s3.proxy.released.wait, lambda: True, lambda: True]
    s3.proxy.status = 503
    s3.proxy.fault = lambda request: request.startswith("GET") and OLD_NAME in request and faults and faults.pop()()

    assert has_the_data("data", restore=s3.url)
    assert not faults


@pytest.mark.parametrize(("status", "code"), [(503, 1), pytest.param(403, 2, marks=pytest.mark.long)])
def test_exit_code_says_whether_a_restart_can_help(s3: Prefix, status: int, code: int) -> None:
    s3.proxy.status, s3.proxy.fault = status, lambda _: True
    with run_agent("--restore", s3.url) as agent:
        assert agent.wait(DEADLINE_S) == code


@pytest.mark.parametrize(("option", "hung"), [("--backup-url", "PUT"), ("--restore", "list-type")])
@pytest.mark.long
def test_agent_stops_while_the_server_hangs(s3: Prefix, option: str, hung: str) -> None:
    s3.proxy.hang_on(hung)
    with run_agent("--bootstrap", option, s3.url) as agent:
        assert s3.proxy.hanging.wait(DEADLINE_S)
        agent.terminate()
        assert agent.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("hung", [pytest.param(OLD_NAME, marks=pytest.mark.long), "PUT"])
def test_killed_restore_is_repeated(s3: Prefix, backup: bytes, hung: str) -> None:
    s3.objects.put(OLD_NAME, backup)
    s3.proxy.hang_on(hung)
    with run_agent("--restore", s3.url, "--backup-url", s3.url):
        assert s3.proxy.hanging.wait(DEADLINE_S)
    s3.proxy.fault = lambda _: False

    assert has_the_data("data", **s3.automatic)


COUNTER: Final = f"""
import json, sys, threading, time, huton

def call(function):
    try:
        return str(int(function("invoice")))
    except huton.RequestError as error:
        time.sleep(0.1)
        return type(error).__name__

def count(results):
    while True:
        print(call(bucket.increment), file=results, flush=True)

with huton.sync.open(sys.argv[1], shared=False, request_timeout={DEADLINE_S}, **json.loads(sys.argv[2])) as node:
    bucket = node.bucket("b")
    threading.Thread(target=count, args=[open(sys.argv[1] + ".txt", "w")], daemon=True).start()
    for _ in sys.stdin:
        print(call(bucket.get), flush=True)
"""


class Counter:
    """A process that increments a counter all the time, and reaches the storage through a *proxy* of its own."""

    def __init__(self, stack: ExitStack, s3: Prefix, name: str) -> None:
        self.proxy = stack.enter_context(FaultyProxy(s3.proxy.upstream))
        url, self._results = s3.url.replace(s3.proxy.endpoint, self.proxy.endpoint), Path(f"{name}.txt")
        self._results.touch()
        command = [sys.executable, "-c", COUNTER, name, json.dumps({"restore": url, "backup_url": url})]
        self.process = stack.enter_context(subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True))
        stack.callback(self.process.kill)

    @property
    def results(self) -> list[str]:
        return self._results.read_text().split("\n")[:-1]

    @property
    def numbers(self) -> list[int]:
        return [int(each) for each in self.results if each.isdigit()]

    def wait_for_writes(self, count: int) -> None:
        count += len(self.numbers)
        wait_until(lambda: len(self.numbers) >= count, lambda: f"{self.process.poll()}: {self.results[-5:]}")

    def read(self) -> str:
        print(file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()


FAULTS: Final = ("overlap", "pause", "late upload", "lost replies", "kill")


@pytest.mark.parametrize(
    "faults", [FAULTS[1:4], pytest.param(random.Random(0).sample(FAULTS * 4, 20), marks=pytest.mark.long)]
)
def test_overlapping_processes_lose_no_write_and_repeat_no_number(s3: Prefix, faults: list[str]) -> None:
    with ExitStack() as stack:
        counters = [Counter(stack, s3, "first")]
        for number, fault in enumerate(faults):
            (old := counters[-1]).wait_for_writes(5)
            if fault == "pause":
                old.process.send_signal(signal.SIGSTOP)
            elif fault == "lost replies":
                replies = itertools.cycle([True, False, False])
                old.proxy.loses_reply = lambda _, replies=replies: next(replies)
                old.wait_for_writes(3)
            elif fault == "late upload":
                old.proxy.hang_on(".segment")
                assert old.proxy.hanging.wait(DEADLINE_S)
            if fault in ("late upload", "kill"):
                old.process.kill()
            counters.append(new := Counter(stack, s3, f"data{number}"))
            new.wait_for_writes(1)
            old.proxy.released.set()
            if fault not in ("late upload", "kill"):
                old.process.send_signal(signal.SIGCONT)
                assert old.read() == "Fenced", fault
                old.process.kill()
        counters[-1].wait_for_writes(5)

    numbers = [number for each in counters for number in each.numbers]
    assert numbers == sorted(set(numbers))
    with open_node("last", **s3.automatic) as db:
        assert int(db.bucket("b").get("invoice")) >= numbers[-1]
    assert run_command("backup", "--verify", s3.url).returncode == 0


@pytest.mark.parametrize("replacements", [2, pytest.param(20, marks=pytest.mark.long)])
def test_web_application_loses_nothing_after_sigterm_or_sigkill(s3: Prefix, replacements: int) -> None:
    port = int(str(free_addresses(1)[0]).rpartition(":")[2])
    command = [sys.executable, Path(__file__).parents[2] / "guarantees/restore_on_start/shop.py", str(port)]
    settings = {**s3.automatic, "request_timeout": DEADLINE_S}
    revisions: dict[str, int] = {}

    def get(path: str) -> Any:
        with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as connection:
            connection.request("GET", path)
            return json.load(connection.getresponse())

    def place_orders() -> None:
        with suppress(OSError, HTTPException):
            while True:
                order = os.urandom(8).hex()
                revisions[order] = get(f"/place/{order}")

    def run_instance(number: int) -> None:
        environment = {**os.environ, "SHOP_SETTINGS": json.dumps({**settings, "shared": number % 4 < 2})}
        with ThreadPoolExecutor() as pool, subprocess.Popen(command, env=environment, stdin=subprocess.PIPE) as shop:
            (found,) = wait_until(lambda: [set(get("/keys/orders"))], ignoring=ConnectionError)
            assert found >= revisions.keys()
            if number == replacements:
                wait_until(lambda: found <= set(get("/keys/deliveries")))
                return
            count, client = len(revisions), pool.submit(place_orders)
            wait_until(lambda: len(revisions) > count + 10)
            shop.communicate(b"%d" % (signal.SIGKILL if number % 2 else signal.SIGTERM), DEADLINE_S)
        client.result()

    for number in range(replacements + 1):
        run_instance(number)
        shutil.rmtree("data")
    assert list(revisions.values()) == sorted(set(revisions.values()))


def test_listing_of_an_archive_has_pages_and_bounds(s3: Prefix, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "PAGE_OBJECTS", 2)
    for name in ("a/segments/1", "a/segments/2", "a/segments/3", "a/segments/4", "a/segments/5", "a/segments2/3"):
        s3.objects.put(name, b"x")
    store = object_store.ObjectStore(parse_object_url(s3.url))

    assert trio.run(store.names) == ["a/"]
    assert trio.run(store.sizes, "a/segments/") == dict.fromkeys("12345", 1)
    assert trio.run(store.sizes, "a/segments/", "1", "5") == dict.fromkeys("234", 1)
    assert trio.run(store.sizes, "a/segments/", "4") == {"5": 1}


def test_environment_never_replaces_the_endpoint_in_the_url(s3: Prefix, monkeypatch: pytest.MonkeyPatch) -> None:
    other = f"http://{free_addresses(1)[0]}"
    monkeypatch.setenv("AWS_ENDPOINT_URL", other)
    open_node("first", **s3.automatic).close()

    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", other)
    with pytest.raises(huton.ConfigError, match="different endpoints"):
        open_node("second", **s3.automatic)


def test_line_break_in_a_key_is_named(s3: Prefix, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", f"{KEY_ID}\n")
    with pytest.raises(huton.ConfigError, match="AWS_ACCESS_KEY_ID contains a line break"):
        open_node("data", restore=s3.url)


@pytest.mark.long
def test_forked_child_gets_an_error_and_does_not_hang(s3: Prefix) -> None:
    program = f"""
import huton, multiprocessing
def start(path):
    huton.sync.open(path, shared=False, timeout={DEADLINE_S}, **{s3.automatic}).close()
start("parent")
multiprocessing.get_context("fork").Process(target=start, args=["child"]).start()
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=DEADLINE_S)

    assert b"ConfigError: obstore cannot run in a process that was forked" in result.stderr


def test_a_shared_node_follows_a_new_storage_key(tmp_path, monkeypatch, caplog):
    """The storage is a port on which nothing listens."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("huton._runtime.backend.remote.leave.FINAL_BACKUP_TIMEOUT_S", 0)
    settings = {"backup_url": f"s3://bucket/shop?endpoint=http://{address()}&region=test"}
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "new")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    with (
        other_program("data", os.environ | {"AWS_ACCESS_KEY_ID": "old"}, **settings) as old,
        huton.sync.open("data", **settings, **PATIENT),
    ):
        first = owner_pid(Path("data"))
        assert "storage credentials: ignoring" in caplog.text
        old.communicate(timeout=DEADLINE_S)
        wait_until(lambda: owner_pid(Path("data")) != first)
