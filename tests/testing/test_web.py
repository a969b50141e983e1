"""``cluster.serve`` with the Flask, FastAPI and Django applications in ``web_apps``."""

from __future__ import annotations

import importlib
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import pytest

import huton
from huton.testing import open_cluster, simulate

flask = pytest.importorskip("flask")
fastapi = pytest.importorskip("fastapi")

APPS = Path(__file__).parent / "web_apps"


@pytest.fixture
def outside(monkeypatch):
    """The module that the applications share with the test."""
    monkeypatch.syspath_prepend(APPS)
    yield importlib.import_module("outside")
    del sys.modules["outside"]


@pytest.mark.slow
def test_each_instance_has_its_own_modules_until_it_crashes(outside, huton_cluster) -> None:
    client = huton_cluster.serve("flask_app:app")
    assert [client.get(f"http://{name}/visits").json() for name in ("n1", "n2", "n1")] == [
        ["n1", 1],
        ["n2", 1],
        ["n1", 2],
    ]

    huton_cluster.sleep(1)
    huton_cluster.kill("n1")
    assert client.get("http://n1/visits").status_code == 503
    assert {client.get("/visits").json()[0] for _ in range(10)} == {"n2", "n3"}

    huton_cluster.restart("n1")
    huton_cluster.finished()
    assert client.get("http://n1/visits").json() == ["n1", 1]
    assert not {"flask_app", "store"} & sys.modules.keys()


@simulate(seeds=1, faults="")
def test_thread_lock_protects_one_instance_but_not_several(cluster, outside) -> None:
    client = cluster.serve("flask_app:app")
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(client.post, ["http://n1/count"] * 6))
        assert cluster.bucket("sums").get("n") == b"6"
        list(pool.map(client.post, ["http://n1/count", "http://n2/count", "http://n3/count"] * 2))
        assert int(cluster.bucket("sums").get("n")) < 12


@simulate(seeds=1, faults="")
def test_request_continues_after_a_timeout_but_not_after_a_crash(cluster, outside) -> None:
    client = cluster.serve("flask_app:app", on="n1", shared=[outside])
    assert client.post("/slow", timeout=1).status_code == 504
    time.sleep(10)
    with ThreadPoolExecutor() as pool:
        response = pool.submit(client.post, "/slow")
        time.sleep(1)
        cluster.kill("n1")
    time.sleep(10)
    assert (response.result().status_code, outside.events) == (502, ["slow"])


def test_wsgi_request_arrives_intact_and_only_expected_errors_give_500(outside, huton_cluster, caplog) -> None:
    client = huton_cluster.serve("flask_app:app", on="n1")
    assert client.post("/echo/é ☃?q=ü", content=iter([b"a", b"b"])).json() == ["é ☃", "ü", "ab"]
    assert client.get("/raise/OutcomeUnknown").status_code == 500
    with pytest.raises(huton.InvalidRequest, match="as planned"):
        client.get("/raise/InvalidRequest")
    assert not caplog.records


@simulate(seeds=1, faults="")
async def test_fastapi_runs_def_and_async_endpoints_concurrently(cluster, outside) -> None:
    client = cluster.serve("fastapi_app:app", on="n1")
    began, results = cluster.now, []

    async def post(path: str) -> None:
        results.append((await client.post(path)).json())

    async with anyio.create_task_group() as tasks:
        for path in ("/def", "/async") * 3:
            tasks.start_soon(post, path)
    assert sorted(results) == [1, 2, 3, 4, 5, 6]
    assert cluster.now - began < 7


def test_background_task_runs_after_the_response_and_errors_fail_the_test(outside, huton_cluster) -> None:
    client = huton_cluster.serve("fastapi_app:app", on="n1", shared=[outside])
    assert (client.post("/later").status_code, outside.events) == (200, [])
    huton_cluster.sleep(6)
    assert outside.events == ["later"]
    with pytest.raises(LookupError, match="as planned"):
        client.get("/raise")


def test_lifespan_error_fails_the_test(outside, huton_cluster) -> None:
    outside.events.append("fail to start")
    with pytest.raises(LookupError, match="as planned"):
        huton_cluster.serve("fastapi_app:app", shared=[outside]).post("/async")


def test_factory_and_trio(huton_cluster) -> None:
    def create_app():
        app = fastapi.FastAPI()

        @app.get("/")
        async def name() -> str:
            async with huton.open("data") as node:
                return await anyio.to_thread.run_sync(lambda: node.name)

        return app

    assert huton_cluster.serve(create_app, loop="trio").get("http://n3/").json() == "n3"


def test_flask_test_client_works_in_a_program(huton_cluster) -> None:
    def program(node) -> None:
        app = flask.Flask(__name__)
        app.post("/")(lambda: str(node.bucket("sums").increment("n")))
        assert app.test_client().post("/").status_code == 200

    huton_cluster.start(program)
    huton_cluster.finished()
    assert huton_cluster.bucket("sums").get("n") == b"3"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"app": flask.Flask(__name__)}, "each member needs its own instance"),
        ({"app": "flask_app"}, "expected 'module:app'"),
        ({"app": "missing:app"}, "no module named 'missing'"),
        ({"app": "flask_app:app", "shared": ["outside"]}, "shared: expected a list of imported modules"),
        ({"app": "flask_app:app", "loop": "uvloop"}, "loop: expected"),
    ],
)
def test_invalid_arguments_are_rejected(arguments, message, outside) -> None:
    with open_cluster(nodes=1) as cluster, pytest.raises(huton.InvalidRequest, match=message):
        cluster.serve(**arguments)


@pytest.mark.slow
def test_runs_with_faults_are_repeatable(outside) -> None:
    logs = []

    @simulate(seeds=[1, 2, 3, 1, 2, 3], faults="all")
    def run(cluster) -> None:
        client = cluster.serve("fastapi_app:app")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(client.post, ["/def", "/async"] * 4))
        logs.append(cluster._simulation.event_log.lines())

    run()
    assert logs[-3:] == logs[-6:-3]


@pytest.mark.slow
@pytest.mark.real_time
def test_django(tmp_path) -> None:
    pytest.importorskip("django")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "DJANGO_"))}
    command = [sys.executable, "-m", "pytest", "-q", "-Werror", "-c", os.devnull, "-p", "no:cacheprovider"]
    command += [f"--confcutdir={APPS}", str(APPS / "check_django.py")]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert "4 passed" in done.stdout, done.stdout
    assert not list(tmp_path.iterdir())
