"""No bytes in the command of a custom state machine stop a replica, or are acknowledged without being applied."""

from __future__ import annotations

from hypothesis import example, given, settings
from hypothesis import strategies as st

from huton._util.version import DATA_VERSION
from huton.core.kv.timeline import BOOKKEEPING_PREFIXES
from huton.errors import InvalidRequest
from tests.core.replica.cluster import Cluster

PREFIXES = (b"", *(bytes([first]) for first in range(7)), *BOOKKEEPING_PREFIXES)
COMMANDS = st.builds(bytes.__add__, st.sampled_from(PREFIXES), st.binary(max_size=12))
VERSIONS = st.sampled_from([(1, 1), (4, 4), (1, 5), (1, DATA_VERSION), (DATA_VERSION, DATA_VERSION)])


@settings(max_examples=40)
@given(commands=st.lists(COMMANDS, min_size=1, max_size=6), size=st.sampled_from([1, 3]), versions=VERSIONS)
@example(commands=[prefix + bytes(6) for prefix in PREFIXES], size=3, versions=(1, 1))
@example(commands=[prefix + bytes(6) for prefix in PREFIXES], size=3, versions=(1, DATA_VERSION))
def test_a_command_is_applied_or_refused(commands, size, versions):
    cluster = Cluster(size, versions=versions, serves_clients=False)
    cluster.elect()
    caller = cluster.names[-1]
    for id, command in enumerate(commands, 1):
        cluster.submit(caller, id, command)
    for _ in range(5):
        cluster.tick()
        cluster.deliver()

    accepted = [command for command in commands if versions[1] < 5 or command[:1] not in (b"\4", b"\5")]
    for id, command in enumerate(commands, 1):
        assert isinstance(cluster.result(caller, id), InvalidRequest) == (command not in accepted)
    assert [machine.applied for machine in cluster.machines.values()] == [accepted] * size


def test_the_short_path_of_a_sole_member_leaves_a_reserved_command_to_the_general_one():
    cluster = Cluster(1, versions=(DATA_VERSION, DATA_VERSION), serves_clients=False)
    cluster.open_sessions(leader := cluster.elect())
    prepare = cluster.nodes[leader].sole_member.prepare

    assert prepare(cluster.now, [b"\6"]) is not None
    assert prepare(cluster.now, [b"\6", b"\4"]) is None
