"""``huton_tasks`` beside a project's own fixtures, event loops and FastAPI's ``TestClient``."""

from __future__ import annotations

import asyncio
import runpy
import time
from contextlib import asynccontextmanager

import pytest
import trio

from huton.tasks import Tasks

fastapi = pytest.importorskip("fastapi")
testclient = pytest.importorskip("fastapi.testclient")

pytestmark = pytest.mark.slow

tasks = Tasks("/dev/null/unused")


@tasks.workflow
def trial(context) -> str:
    context.sleep("trial", 86_400)
    return "expired"


def make_app(lifespan=None):
    app = fastapi.FastAPI(lifespan=lifespan)

    @app.post("/async")
    async def sign_up():
        return (await trial.aenqueue()).id

    app.post("/sync")(lambda: trial.enqueue().id)
    return app


@pytest.fixture
def client():
    runs = []

    @asynccontextmanager
    async def lifespan(app):
        runs.append(await trial.aenqueue())
        yield
        runs.append(await trial.aenqueue())

    with testclient.TestClient(make_app(lifespan)) as client:
        yield client
    assert len(runs) == 2


@pytest.fixture(scope="module")
def module_client():
    with testclient.TestClient(make_app()) as client:
        yield client


def check(huton_tasks, client):
    huton_tasks.start(tasks)
    assert [trial.run(client.post(path).json()).result() for path in ("/async", "/sync")] == ["expired"] * 2


def test_client_after_the_fixture(huton_tasks, client):
    check(huton_tasks, client)


def test_client_before_the_fixture(client, huton_tasks):
    check(huton_tasks, client)


@pytest.mark.real_time
@pytest.mark.parametrize("repeat", range(2))
def test_client_that_outlives_the_fixture(module_client, huton_tasks, repeat):
    check(huton_tasks, module_client)


@pytest.fixture
def worker(huton_tasks):
    huton_tasks.start(tasks)


@pytest.fixture
def run(worker):
    yield trial.enqueue()
    assert trial.enqueue().result() == "expired"


@pytest.fixture
def real_now():
    return time.time()


def test_only_dependent_fixtures_are_simulated(run, real_now):
    assert abs(real_now - time.time()) > 60
    assert run.result() == "expired"


def test_event_loops_run_under_python_m(worker, tmp_path, monkeypatch):
    def main():
        return [asyncio.run(trial.aenqueue()).result(), trio.run(trial.aenqueue).result()]

    (tmp_path / "runner.py").write_text("results = main()")
    monkeypatch.syspath_prepend(tmp_path)
    assert runpy.run_module("runner", {"main": main}, "__main__")["results"] == ["expired"] * 2
