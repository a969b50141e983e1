"""The example of a replicated object does what its guide says, and its simulated test can fail."""

import subprocess
import sys
from pathlib import Path

import pytest
import trio

import huton
from examples import replicated_object
from examples.replicated_object import Waitlist, replicate

GUIDE = (Path(__file__).parents[2] / "docs/guide/raft.md").read_text()

own_test = replicated_object.test_each_guest_keeps_one_place_on_every_copy


@pytest.mark.slow
@pytest.mark.real_time
def test_the_example_prints_what_the_guide_shows_and_keeps_its_state(tmp_path):
    def run():
        return subprocess.check_output([sys.executable, replicated_object.__file__], cwd=tmp_path, text=True)

    assert run() == GUIDE.partition("$ python examples/replicated_object.py\n")[2].partition("```")[0]
    assert run().startswith("ada is number 3\n")


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["1", pytest.param("", marks=pytest.mark.long, id="all")])
def test_the_examples_own_test_passes(monkeypatch, seed):
    if seed:
        monkeypatch.setenv("HUTON_SEED", seed)

    own_test()


@pytest.mark.long
def test_the_examples_own_test_catches_an_ignored_snapshot(monkeypatch):
    monkeypatch.setenv("HUTON_SEED", "1")
    monkeypatch.setattr(Waitlist, "restore", lambda self, guests: None)

    with pytest.raises(ExceptionGroup) as raised:
        own_test()

    assert raised.group_contains(AssertionError)


class Divider(Waitlist):
    """Fails for the command 0."""

    def apply(self, number):
        return 6 // number


@pytest.mark.slow
@huton.testing.simulate(seeds=1, faults="")
async def test_a_failed_command_raises_for_its_caller_and_a_closed_copy_refuses_commands(cluster):
    async def divide(node):
        async with replicate(node, "divider", Divider) as divider:
            with pytest.raises(ZeroDivisionError):
                await divider.submit(0)
            assert await divider.submit(2) == 3
        with pytest.raises(trio.ClosedResourceError):
            await divider.submit(1)

    await cluster.start(divide, on="n1")
