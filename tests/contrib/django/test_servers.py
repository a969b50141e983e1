"""The examples for Django, FastAPI and Flask work under real servers, and Django's under its test runner."""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from huton.config import Address
from tests.contrib.django.servers import (
    GUNICORN,
    LONG,
    ROOT,
    RUNSERVER,
    SITE,
    TEST,
    UVICORN,
    User,
    commands,
    running,
    start,
    wait_until_serving,
)
from tests.support.agents import free_addresses
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.skipif(not Path("/proc/self").exists(), reason="needs /proc")]


[FASTAPI], [FLASK] = (commands(ROOT / f"examples/{name}.py") for name in ("fastapi_dependency", "flask_cache"))


def check_counter_and_rate_limit(server: Address) -> None:
    with ThreadPoolExecutor(8) as pool:
        totals = sorted(pool.map(lambda _: User().get(server, "/visit")["all"], range(40)))
        searches = list(pool.map(lambda _: User().request(server, "/search"), range(8)))

    assert totals == list(range(1, 41))
    assert sorted(response.status for response, _ in searches) == [200] * 5 + [429] * 3
    for response, body in searches:
        assert b"grace" in body if response.status == 200 else 0 < int(response.headers["Retry-After"]) <= 3600


def test_the_readme_has_the_commands() -> None:
    page = (ROOT / "examples/README.md").read_text()

    assert [each for each in (RUNSERVER, GUNICORN, UVICORN, TEST, FASTAPI, FLASK) if f"`{each}`" not in page] == []


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(GUNICORN + " --bind {bind} --preload", marks=pytest.mark.slow, id="gunicorn --preload"),
        pytest.param(GUNICORN + " --bind {bind}", marks=LONG, id="gunicorn"),
        pytest.param(GUNICORN + " --bind {bind} --threads 4", marks=LONG, id="gunicorn --threads"),
        pytest.param(UVICORN + " --port {bind.port}", marks=LONG, id="uvicorn"),
    ],
)
def test_django_workers_share_their_cache_and_sessions(command: str, tmp_path: Path) -> None:
    [server], user = free_addresses(1), User()
    with running(command.format(bind=server), tmp_path) as process, ThreadPoolExecutor(8) as pool:
        wait_until_serving(process, server)

        check_counter_and_rate_limit(server)
        assert [user.get(server, "/visit")["yours"] for _ in range(20)] == list(range(1, 21))
        page = user.request(server, "/report")[1]
        assert set(pool.map(lambda _: User().request(server, "/report")[1], range(20))) == {page}
        assert sorted(pool.map(lambda _: User().get(server, "/invoice")["number"], range(20))) == list(range(1, 21))


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(FASTAPI + " --port {bind.port} --workers 1", marks=pytest.mark.slow, id="fastapi, 1 worker"),
        pytest.param(FASTAPI + " --port {bind.port}", marks=LONG, id="fastapi"),
        pytest.param(FLASK + " --bind {bind} --preload", marks=pytest.mark.slow, id="flask --preload"),
        pytest.param(FLASK + " --bind {bind}", marks=LONG, id="flask"),
    ],
)
def test_other_workers_share_their_counters_and_rate_limits(command: str, tmp_path: Path) -> None:
    [server] = free_addresses(1)
    with running(command.format(bind=server), tmp_path) as process:
        wait_until_serving(process, server)

        check_counter_and_rate_limit(server)


@pytest.mark.slow
@pytest.mark.long
def test_a_session_survives_the_autoreloader(tmp_path: Path) -> None:
    [server], user = free_addresses(1), User()
    urls = shutil.copytree(SITE, tmp_path / "examples/django_site") / "urls.py"

    source = urls.read_text().replace('path("visit"', 'path("again"')
    with running(f"{RUNSERVER} {server}", tmp_path, PYTHONUNBUFFERED="1") as process:
        wait_until_serving(process, server)
        assert user.get(server, "/visit") == {"yours": 1, "all": 1}

        def has_reloaded() -> bool:
            log = (tmp_path / "server.log").read_text()
            if log.count("Performing system checks") == 1:
                # Repeatedly, because the reloader misses a change before its first scan. It must not read half a file.
                (new := tmp_path / "urls.new").write_text(source)
                new.replace(urls)
            return log.count("development server at") > 1

        wait_until(has_reloaded)
        wait_until_serving(process, server)
        assert user.get(server, "/again") == {"yours": 2, "all": 2}


@pytest.mark.slow
@pytest.mark.parametrize("options", [pytest.param("", marks=pytest.mark.long), "--parallel 2"])
def test_the_test_runner_gets_temporary_directories(options: str, tmp_path: Path) -> None:
    """The example's two test classes would fail if they ran at the same time in one cache."""
    (temporary := tmp_path / "tmp").mkdir()

    code = start(f"{TEST} {options}", tmp_path, TMPDIR=str(temporary)).wait(DEADLINE_S)

    output = (tmp_path / "server.log").read_text()
    assert (code, "Ran 2 tests" in output, "Traceback" in output) == (0, True, False), output
    assert not (tmp_path / "data").exists()
    assert list(temporary.glob("huton-django-*")) == []


@pytest.mark.slow
@pytest.mark.long
def test_tests_can_choose_their_location(tmp_path: Path) -> None:
    (tmp_path / "chosen.py").write_text(
        "from settings import *\nCACHES['default']['TEST'] = {'LOCATION': Path('data/chosen').absolute()}"
    )

    assert start(f"{TEST} --settings chosen --pythonpath .", tmp_path).wait(DEADLINE_S) == 0

    assert [path.name for path in (tmp_path / "data").iterdir()] == ["chosen"]


@pytest.mark.slow
@pytest.mark.long
def test_manage_check_reports_a_wrong_setting(tmp_path: Path) -> None:
    (tmp_path / "wrong.py").write_text("from settings import *\nCACHES['default']['OPTIONS'] = {'size_limt': 1}")

    code = start("django check --settings wrong --pythonpath .", tmp_path).wait(DEADLINE_S)

    expected = (
        "CACHES['default']: (huton.E001) OPTIONS: 'size_limt' is not an option for a data directory; did you mean"
    )
    assert (code, expected in (tmp_path / "server.log").read_text()) == (1, True)
