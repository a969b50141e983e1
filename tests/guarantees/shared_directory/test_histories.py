"""Fixed seeds of the model, and cases that it lacks. ``python -m tests.guarantees.shared_directory`` tries others."""

from __future__ import annotations

import sys

import pytest
import trio

import huton
from huton._runtime.backend.remote.leave import release_directory
from huton.config import make_directory_config
from tests.guarantees.shared_directory.host import Host
from tests.guarantees.shared_directory.model import MOVE_S, PROMPT_S, check_history, draw_history
from tests.guarantees.shared_directory.programs import messages, protected, read_restored, start_idle

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the simulated host needs Linux")]


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path, 0)


@pytest.mark.parametrize("seed", [*range(1, 4), *[pytest.param(each, marks=pytest.mark.long) for each in range(4, 20)]])
def test_random_history_keeps_each_promise(seed):
    check_history(*draw_history(seed))


@pytest.mark.parametrize(
    ("seed", "steps"),
    [
        pytest.param(600802, "replace_disk:790 kill_nodes:253 start:663 start:542", id="refused and cancelled"),
        pytest.param(600900, "start:243 start:522 disturb_close:854 start:326", id="beside failing starts"),
        pytest.param(
            730098,
            "start:782 reboot:633 reboot:382 kill_nodes:757 replace_disk:238 start:171 kill_nodes:96",
            id="a worker has started the last node",
        ),
        pytest.param(730315, "close_all:846 stop_service:62 disturb_close:593", id="after a failed final backup"),
        pytest.param(
            3915729,
            "kill_nodes:569 close:399 disturb_close:868 suspend_node:686 start:102",
            id="refused while another program's final backup fails",
        ),
        pytest.param(
            20252454,
            "start:567 stop_service:472 start:836 start:181 disturb_close:495 start:863",
            id="a close meets a crash and an outage",
        ),
        pytest.param(
            20250037,
            "start:386 replace_disk:437 kill_node:603 kill_node:219 kill_program:884 close_all:776 kill_nodes:233 "
            "start:342 start:459 close:322 start:453 kill_nodes:945",
            id="the node is killed while a program with broken settings opens",
            marks=pytest.mark.long,
        ),
        pytest.param(
            33928408,
            "close_all:2 kill_nodes:951 start:586 stop_service:484 start:501 break_storage:494 stop_service:405",
            id="a consumer pops again in an outage, and closes",
            marks=pytest.mark.long,
        ),
        pytest.param(
            33930826,
            "start:236 start:798 cancel:698 stop_service:439 start:379 start:89 cancel:596 close:758 break_storage:306 "
            "close:281 stop_service:867",
            id="a script starts after an outage has ended a handover",
            marks=pytest.mark.long,
        ),
        pytest.param(
            800339,
            "start:514 cancel:607 stop_service:144 start:59 break_storage:684 start:302 kill_node:831 kill_node:444 "
            "start:620 disturb_close:162 kill_node:16 stop_service:748",
            id="a job's renewal while draining in an outage",
            marks=pytest.mark.long,
        ),
        pytest.param(
            810095,
            "start:63 start:757 kill_nodes:347 terminate_program:790 cancel:322 kill_program:246 start:49 "
            "kill_nodes:177 suspend_node:357 start:89 start:809 kill_nodes:261",
            id="only a program with broken settings is left",
            marks=pytest.mark.long,
        ),
        pytest.param(
            20249624,
            "start:191 disturb_close:775 stop_service:998 disturb_close:870 start:437 stop_service:995 start:808 "
            "stop_service:121 start:642 start:681 start:86 disturb_close:765",
            id="uploads outlast the programs that have had SIGTERM",
            marks=pytest.mark.long,
        ),
    ],
)
def test_history_that_a_search_has_found(seed, steps):
    check_history(draw_history(seed)[0], steps)


@pytest.mark.parametrize("fault", ["kill", "lost directory"])
def test_acknowledged_write_needs_no_close(host, fault):
    @host.run
    async def _():
        async with host.open(**protected(host)) as node:
            await node.bucket("b").set("k", b"last")
            host.kill_nodes() if fault == "kill" else host.data.rename(host.root / "moved")

        assert await read_restored(host, "k") == b"last"


def test_last_close_starts_no_further_process(host):
    @host.run
    async def _():
        async with host.open(**protected(host)) as node:
            await node.bucket("b").set("k", b"last")
            count = len(host.kernel.processes)

        assert len(host.kernel.processes) == count


@pytest.mark.parametrize("seed", range(3))
def test_program_that_connects_while_the_node_exits_starts_another(seed, tmp_path):
    """The node finds the last program's request to exit, and the new program's connection, at the same time."""
    host = Host(tmp_path, seed)

    async def resume(node):
        await trio.sleep(0.2)
        node.resume()

    @host.run
    async def _():
        program, _ = await start_idle(host, backup_dir=host.backups)
        program.kill()
        await trio.sleep(1)
        host.machine.latency_s = 0.1
        host.owner.suspend()
        host.start(resume, host.owner)
        host.start(release_directory, make_directory_config(host.data, {}))
        async with host.open(backup_dir=host.backups) as node:
            for number in range(1, 20):
                assert await node.bucket("b").increment("n") == number
                await trio.sleep(0.02)


@pytest.mark.parametrize("has_restore", [True, False])
def test_open_raises_if_the_node_is_killed_before_it_is_ready_and_cannot_start_again(host, has_restore):
    settings = protected(host) if has_restore else {}

    async def kill_after_first_connection(holder):
        while not any("credentials_file: ignoring" in each.getMessage() for each in host.kernel.processes[0].records):
            await host.kernel.wait_steps(1)
        holder.kill()
        host.kill_nodes()

    @host.run
    async def _():
        holder, _ = await start_idle(host, **settings)
        host.start(kill_after_first_connection, holder)
        with trio.fail_after(PROMPT_S), pytest.raises(huton.ConfigError, match="credentials_file"):
            async with host.open(**settings, credentials_file=host.root / "missing"):
                pass


def test_omitted_backup_target_ends_with_a_final_backup_and_a_warning(host):
    @host.run
    async def _():
        _, may_close = await start_idle(host, backup_dir=host.backups)
        async with host.open() as node:
            await trio.sleep(1)
            await node.bucket("b").set("k", b"last")
            may_close.set()
            await trio.sleep(12)
            assert host.owner.config.backup_dir is None

        assert "the node moves to a program without a backup target" in messages(host)
        assert await read_restored(host, "k") == b"last"


def test_second_node_of_the_first_program_learns_that_its_restore_is_ignored(host):
    @host.run
    async def _():
        (backup := host.root / "shop.backup").touch()
        async with host.open():
            with pytest.raises(huton.ConfigError, match="is not restored"):
                async with host.open(restore=backup):
                    pass


def test_restore_on_start_is_refused_only_for_the_backups_of_other_clusters(host):
    @host.run
    async def _():
        async with host.open(backup_dir=host.backups) as first:
            await trio.sleep(1)
            assert (await first.metrics()).backups.file
            async with host.open(**protected(host)):
                pass

            await first.bucket("b").set("k", b"")

        async with host.open(unused := host.root / "unused") as reader, host.open(unused, **protected(host)) as node:
            assert await node.bucket("b").get("k") == b""
            assert await reader.bucket("b").get("k") == b""

        async with host.open(new := host.root / "new") as writer:
            await writer.bucket("b").set("other", b"")
            with trio.fail_after(10), pytest.raises(huton.ConfigError, match="is not restored"):
                async with host.open(new, **protected(host)):
                    pass


def test_node_waits_for_a_program_that_lacks_its_secret(host):
    @host.run
    async def _():
        _, may_close = await start_idle(host, "web", client_token="x" * 20, **protected(host))
        async with host.open() as node:
            (owner := host.owner).terminate()
            may_close.set()
            await trio.sleep(MOVE_S)

            assert (await node.bucket("b").increment("n"), host.owner) == (1, owner)
        assert not host.nodes


def test_node_moves_on_if_a_draining_program_of_the_same_service_took_it(host):
    @host.run
    async def _():
        _, may_close = await start_idle(host, "web")
        (first := host.owner).terminate()
        await first.ended.wait()
        async with host.open() as node:
            assert (await node.bucket("b").increment("n"), host.owner.service) == (1, "web")
            may_close.set()
            await trio.sleep(12)

            assert "web" not in [each.service for each in host.nodes]
            assert await node.bucket("b").increment("n") == 2
