"""Data goes from the last release to a later one and back, with tasks and continuous backup, and no write is lost.

The later release is this code, or a copy that can read the next data version, and therefore holds the old one.
"""

import json
import shutil
import subprocess
import sys

import pytest

import huton.sync
from huton._util.version import DATA_VERSION
from tests.support.agents import make_agents, stop_on_exit
from tests.support.releases import AGENT, LAST_DATA_VERSION, released_python
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.load import Writer
from tests.system.cluster.next_version import next_python
from tests.system.cluster.upgrades import check_logs, data_version, replace, start

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

THIS = (sys.executable,)

RECOVER = """
import os, pathlib
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories

force_new_cluster(*open_salvaged_directories([pathlib.Path("data")], 1 << 30), 1 << 30, os.urandom)
"""

PROGRAM = f"""
import json, sys, huton.sync
from huton.tasks import Context, Tasks

number, where = int(sys.argv[1]), json.loads(sys.argv[2])
timeouts = dict(timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
node = huton.sync.connect(where, **timeouts) if isinstance(where, str) else huton.sync.open(**where, **timeouts)
tasks = Tasks(node)

@tasks.task(lease={DEADLINE_S}, limit=tasks.limit("api", total=1))
def double(n: int) -> int:
    return 2 * n

@tasks.workflow(lease={DEADLINE_S})
def order(context: Context, n: int) -> int:
    return context.result(context.start("child", double, n)) + context.event("paid", int)

with node:
    assert node.bucket("b").increment("starts") == number + 1
    order.using(key=str(number)).enqueue(number)
    if number:
        order.run(key=str(number - 1)).send("paid", 1)
    tasks.work(burst=True)
    assert [order.run(key=str(n)).result({DEADLINE_S}) for n in range(number)] == [2 * n + 1 for n in range(number)]
    print(json.dumps([node.status().data_version, node.status().held_until]))
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return released_python(tmp_path_factory.mktemp("released"))


@pytest.fixture(scope="module")
def new(tmp_path_factory):
    return next_python(tmp_path_factory.mktemp("next"))


@pytest.fixture
def run(tmp_path):
    """Run ``PROGRAM``, which finishes the workflow of its previous run. Return the end of the hold."""
    (tmp_path / "backups").mkdir()
    numbers = iter(range(100))

    def run(python, address=None, **settings):
        backups = {"backup_dir": "backups", "backup_log_interval": 0.1}
        where = address or {"path": "data", "shared": False} | backups | settings
        command = [*python, "-c", PROGRAM, str(next(numbers)), json.dumps(where)]
        found, held_until = json.loads(subprocess.check_output(command, cwd=tmp_path))
        assert found == LAST_DATA_VERSION
        return held_until

    return run


def test_directory_goes_back(old, new, run, tmp_path):
    run(old)
    assert run(new) is not None
    run(old)
    shutil.rmtree(tmp_path / "data")
    run(old, restore="backups")


@pytest.mark.long
def test_directory_and_backups_go_back_from_this_code(old, run, tmp_path):
    """No hold is needed if the last release has this data version."""
    run(old)
    assert (run(THIS) is None) == (LAST_DATA_VERSION == DATA_VERSION)
    run(old)
    for python in (THIS, old):
        shutil.rmtree(tmp_path / "data")
        run(python, restore="backups")


@pytest.mark.long
@pytest.mark.parametrize("interval", [None, 0.1], ids=["scheduled", "continuous"])
def test_program_without_a_disk_goes_back(old, new, run, tmp_path, interval):
    """The period survives each restore. After a rollback, the next upgrade has a new one."""
    ends = []
    for python in (old, new, new, old, new):
        ends.append(run(python, restore="backups", backup_log_interval=interval))
        shutil.rmtree(tmp_path / "data")
    assert ends[1] == ends[2] < ends[4]


@pytest.mark.long
def test_abandoned_deployment_does_not_begin_the_hold(old, new, run, tmp_path):
    settings = "restore='backups', backup_dir='backups', backup_log_interval=0.1, shared=False"
    check = f"import huton.sync\nwith huton.sync.open('idle', {settings}) as node: print(node.status().held_until)"
    run(old, restore="backups")
    abandoned = float(subprocess.check_output([*new, "-c", check], cwd=tmp_path))
    run(old, restore="backups")
    shutil.rmtree(tmp_path / "data")
    assert run(new, restore="backups") > abandoned


@pytest.mark.long
def test_restored_and_recovered_directories_go_back(old, new, run, tmp_path):
    run(old)
    first_end = run(new)
    shutil.rmtree(tmp_path / "data")
    subprocess.run([*new, "-m", "huton", "restore", "backups", "--data-dir", "data"], cwd=tmp_path, check=True)
    assert run(new) == first_end
    subprocess.run([*new, "-c", RECOVER], cwd=tmp_path, check=True)
    assert run(new) == first_end
    run(old)
    assert run(new) > first_end


@pytest.mark.long
@pytest.mark.parametrize("code", ["this", "next"])
def test_cluster_goes_back_under_writes(old, run, tmp_path, request, code):
    new = THIS if code == "this" else request.getfixturevalue("new")
    agents = make_agents(["a", "b", "c"], tmp_path)
    backups = ("/usr/bin/env", f"HUTON_BACKUP_DIR={tmp_path / 'backups'}", "HUTON_BACKUP_LOG_INTERVAL=0.2")
    writer = Writer(agents)
    for agent in agents:
        agent.command = (*backups, *old, *AGENT)
    with stop_on_exit(agents):
        start(agents)
        writer.start()
        run(old, str(agents[0].peer))
        for python in (new, old):
            for agent in agents:
                before = writer.written
                replace(agent, (*backups, *python, *AGENT))
                wait_until(lambda: writer.written > before + 20)  # noqa: B023  # called here
                run(python, str(agent.peer))
            assert {data_version(agent) for agent in agents} == {LAST_DATA_VERSION}
            assert len({agent.client.status().get("held_until") for agent in agents}) == 1
        writer.stop()
        for agent in agents:
            assert all(agent.client.get("load", b"%d" % number) for number in range(writer.written))
        with huton.sync.connect(str(agents[0].peer), timeout=DEADLINE_S, request_timeout=DEADLINE_S) as node:
            node.bucket("load").get("0")
            wait_until(lambda: node.metrics().backups.log_lag == 0)
    check_logs(agents)

    run(old, restore="backups", backup_dir=None, backup_log_interval=None)
    count = "import huton.sync; print(huton.sync.open('data', shared=False).bucket('load').count())"
    assert int(subprocess.check_output([*old, "-c", count], cwd=tmp_path)) == writer.written
