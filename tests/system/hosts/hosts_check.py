"""``app.py`` runs in the real hosts of the manual's table, on a new and on a closed directory: ``nox -s hosts``."""

from __future__ import annotations

import shutil
import socket
import subprocess
import sys
import tarfile
from contextlib import contextmanager
from pathlib import Path

import pytest

import huton
from huton._lmdb.mapped.closed import CLOSED_FILE
from tests.contrib.django.servers import User, kill_group, kill_node
from tests.support.agents import free_addresses
from tests.support.closed_directories import write_and_close
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
VISITS = 4

UWSGI = "pyuwsgi --http-socket {bind} --module app --master --processes 2 --enable-threads --need-app --die-on-term"
GUNICORN = "gunicorn app --bind {bind} --workers 2 --timeout 600"

VISIT = f"for _ in range({VISITS}): app.visit()"
SCRIPTS = {
    "joblib": f"import app, joblib; joblib.Parallel(2)(joblib.delayed(app.visit)() for _ in range({VISITS}))",
    "freezegun": f"import app, freezegun\nwith freezegun.freeze_time('2024-03-01'):\n    {VISIT}",
    "freezegun-first": f"import freezegun; freezegun.freeze_time('2024-03-01').start(); import app\n{VISIT}",
}

MEMOIZE_AFTER_FREEZE = """
import datetime, warnings
def year(day): return day.year
warnings.simplefilter("error")
app.db.bucket("years", codec="json").memoize(ttl=60)(year)(datetime.date(1815, 12, 10))
"""
SCRIPTS["freezegun"] += MEMOIZE_AFTER_FREEZE


@pytest.fixture(params=["new", "closed"])
def site(request, tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    shutil.copy(HERE / "app.py", site)
    if request.param == "closed":
        write_and_close(site / "data", lambda node: node.bucket("counters").set("visits", b"0"))
        assert (site / "data" / CLOSED_FILE).exists()
    yield site
    kill_node(site / "data")


@contextmanager
def hosting(site, *command):
    with (site / "host.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=site, stdout=log, stderr=log, start_new_session=True)
    try:
        yield process
    except BaseException as error:
        error.add_note((site / "host.log").read_text()[-6000:])
        raise
    finally:
        kill_group(process.pid)
        process.wait()


def run(site, *command, code=0):
    with hosting(site, *command) as process:
        assert process.wait(5 * DEADLINE_S) == code
    return (site / "host.log").read_text()


def serve(site, bind, *command):
    with hosting(site, *command) as process:
        wait_until(lambda: socket.create_connection((bind.host, bind.port)).close() is None, ignoring=OSError)
        assert [User().get(bind, "/") for _ in range(VISITS)] == list(range(1, VISITS + 1))
        if "--lazy-apps" in command:  # uWSGI interrupts a worker that is still importing, which prints a traceback.
            wait_until(lambda: (site / "host.log").read_text().count("WSGI app 0") == 2, "both workers to load the app")
        process.terminate()
        process.wait(DEADLINE_S)


def check_results(site):
    log = (site / "host.log").read_text()
    assert not [word for word in ("Traceback", "Fatal", "Segmentation") if word in log], log
    with huton.sync.open(site / "data") as db:
        assert int(db.bucket("counters")["visits"]) == VISITS
        assert "exits" in db.bucket("counters"), log


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(f"{GUNICORN} --worker-class gthread", id="gunicorn"),
        pytest.param(f"{GUNICORN} --preload", id="gunicorn-preload"),
        pytest.param(f"{UWSGI} --lazy-apps", id="uwsgi-lazy-apps"),
        pytest.param(f"{UWSGI} --py-call-uwsgi-fork-hooks", id="uwsgi-fork-hooks"),
    ],
)
def test_web_server(site, command):
    (bind,) = free_addresses(1)
    serve(site, bind, *command.format(bind=bind).split())
    check_results(site)


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """In the tests' own environment, PyInstaller would bundle their libraries."""
    path = tmp_path_factory.mktemp("environment")
    run(path, "uv", "venv", "--no-project", "--python", sys.executable, "venv")
    run(path, "uv", "pip", "install", "--python", "venv", "--reinstall-package", "huton", ROOT, "pyinstaller")
    run(path, "venv/bin/python", "-c", "import huton._server.shared.process, huton.sync; huton.sync.DictView")
    return path / "venv"


@pytest.mark.parametrize("name", SCRIPTS)
def test_script(site, name):
    run(site, sys.executable, "-c", SCRIPTS[name])
    check_results(site)


def test_debugpy(site):
    (site / "main.py").write_text(f"import app\n{VISIT}")
    run(site, sys.executable, HERE / "debugger.py", "main.py")
    check_results(site)


@pytest.mark.parametrize("options", ["", "thread=False, select=False"])
def test_gevent_gets_advice(site, options):
    program = f"import gevent.monkey; gevent.monkey.patch_all({options}); import huton.aio, app\n{VISIT}"

    assert "--worker-class gthread" in run(site, sys.executable, "-c", program, code=1)


OLD_NAMES = """
import pathlib, pickle
import huton.core.raft.effects, huton.core.raft.events, huton.core.raft.types
import huton.core.replica, huton.core.statemachine
import huton.core.storage.interface, huton.core.storage.memory

for file in pathlib.Path().glob("*.pickle"):
    print(type(pickle.loads(pickle.dumps(pickle.loads(file.read_bytes())))))
"""
"""PyInstaller does not follow the module names of 0.6, which custom drivers and pickles contain."""


@pytest.fixture(scope="module")
def bundle(tmp_path_factory, environment):
    """A program that follows the error's advice if it has an argument."""
    path = tmp_path_factory.mktemp("bundle")
    source = (HERE / "app.py").read_text()
    (path / "app.py").write_text(source.replace('"data")', '"data", **{name: False for name in sys.argv[1:]})'))
    (path / "main.py").write_text(f"{OLD_NAMES}\nimport app\n{VISIT}")
    run(path, environment / "bin/pyinstaller", "--log-level", "WARN", "main.py")
    return path / "dist/main/main"


@pytest.mark.timeout(10 * DEADLINE_S)
def test_a_bundle_runs_the_application(site, bundle):
    assert "shared=False" in run(site, bundle, code=1)
    run(site, bundle, "shared")
    check_results(site)


@pytest.mark.timeout(10 * DEADLINE_S)
def test_a_bundle_loads_the_pickles_of_0_6(site, bundle):
    names = ("shared node", "client msgpack bucket", "aio client queue", "trio shared dict", "memoizer")
    with tarfile.open(ROOT / "tests/compatibility/released/format-11/pickles.tgz") as archive:
        for name in names:
            archive.extract(f"{name}.pickle", site, filter="data")

    assert run(site, bundle, "shared").count("<class 'huton.") == len(names)
