"""Every claim in SECURITY.md is mapped to the tests that would fail if it became false."""

from __future__ import annotations

import ast
import re
import tomllib
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from huton import open_node
from huton._util.address import parse_address
from huton.cli import main
from tests.runtime.node.cluster import single_node_config
from tests.support.files import find_files

ROOT: Final = Path(__file__).parents[2]

TESTS_BY_CLAIM: Final = {
    # All ports
    "An agent listens on loopback": ["repository/test_security_policy.py::test_an_agent_listens_on_loopback"],
    "An agent refuses to open": [
        "cli/test_main.py::test_public_address_requires_tls_and_credentials",
        "cli/test_main.py::test_insecure_agent_logs_warnings",
    ],
    "If a node has a password": [
        "runtime/node/test_port_secrets.py::test_no_port_admits_a_client_or_member_without_a_secret",
        "runtime/node/test_port_secrets.py::test_a_node_that_expects_members_names_the_missing_setting",
        "runtime/node/test_port_secrets.py::test_insecure_leaves_the_other_ports_open",
    ],
    "Malformed input": [
        "core/wire/test_frames.py::test_random_bytes_give_only_frame_errors",
        "server/redis/test_resp.py::test_random_bytes_never_crash_the_parser",
        "server/http/test_server.py::test_bad_request_gets_an_error_and_affects_no_other_connection",
    ],
    "Parsing time is linear": [
        "core/kv/test_work.py::test_expensive_arguments_count_as_work",
        "server/common/test_linear_cost.py::test_parsing_long_input_takes_linear_time",
        "server/redis/test_resp.py::test_the_longest_command_in_small_pieces_takes_linear_time",
    ],
    "Input is never unpickled": ["repository/test_security_policy.py::test_nothing_is_unpickled"],
    "Failed password and token attempts": [
        "server/common/test_warnings.py::test_wrong_passwords_and_tokens_are_counted",
        "server/test_authentication.py::test_auth_takes_effect_in_the_middle_of_a_pipeline",
    ],
    "A port that is full of unauthenticated": [
        "core/peers/test_eviction.py::test_a_full_port_waits_before_it_evicts",
        "core/peers/test_eviction.py::test_a_flood_is_evicted_without_delay",
        "server/common/test_unauthenticated.py::test_oldest_unauthenticated_connection_is_evicted",
    ],
    "Data on disk is not encrypted": ["repository/test_security_policy.py::test_data_on_disk_is_not_encrypted"],
    # Named credentials
    "The node limits a [named credential]": [
        "core/access/test_every_request.py::test_everything_has_a_rule",
        "core/access/test_every_request.py::test_every_client_call",
        "core/access/test_limited.py::test_redis_commands_cannot_reach_another_bucket",
    ],
    "Roles do not bind members": ["core/access/test_credentials.py::test_member_san_keeps_clients_from_joining"],
    "Roles do not limit resources": [],  # A warning, with no protection to test.
    "A limited credential may use only": [
        "core/access/test_limited.py::test_the_session_of_another_credential_is_not_used"
    ],
    # The peer port
    "With `--member-san`": ["core/access/test_credentials.py::test_member_san_keeps_clients_from_joining"],
    "With a [cluster key]": [
        "core/access/test_cluster_key.py::test_a_client_key_cannot_join",
        "core/access/test_cluster_key.py::test_a_client_key_gives_data_access_but_no_admin_rights",
        "core/access/test_cluster_key.py::test_keys_rotate_under_load_and_the_old_key_is_disconnected",
    ],
    "With your own certificates, members prove their names": [
        "runtime/node/test_tls.py::test_member_without_valid_certificate_is_refused",
        "runtime/node/test_tls.py::test_expired_certificate_is_refused",
    ],
    "Any holder of a certificate": [
        "runtime/node/test_tls.py::test_joining_requires_a_trusted_certificate",
        "server/test_revoked_certificates.py::test_revoked_certificate_is_rejected_in_both_directions",
    ],
    "With `--peer-secret-file`": [
        "core/peers/test_auth.py::test_peer_without_the_secret_is_refused",
        "core/peers/test_auth.py::test_replayed_handshake_is_refused",
    ],
    "With `--allow-members`": [
        "core/peers/test_auth.py::test_peer_not_on_the_allowlist_is_refused",
        "server/test_agent_ports.py::test_peer_port_description_lists_its_credentials",
    ],
    "Without TLS, any host": ["runtime/node/test_joining.py::test_node_joins_through_one_member"],
    "Cluster messages from non-members": [
        "runtime/node/test_corrupt_messages.py::test_messages_from_a_non_member_are_ignored",
        "core/wire/test_frames.py::test_payload_limit_is_raised_after_the_handshake",
    ],
    "Remote clients": [
        "runtime/rpc/test_connect.py::test_client_with_the_token_has_the_full_node_api",
        "runtime/rpc/test_connect.py::test_members_with_a_peer_secret_require_a_client_token",
        "runtime/rpc/test_connect.py::test_non_member_certificate_is_enough_without_other_restrictions",
        "runtime/rpc/test_connect.py::test_remote_clients_have_their_own_connection_limit",
    ],
    "Connections from non-members": [
        "runtime/node/transport/test_connections.py::test_oldest_unauthenticated_connection_is_evicted",
        "core/peers/test_unauthenticated.py::test_restarted_member_connects_during_a_flood",
    ],
    # The data directory
    "Any user who can write": [
        "runtime/shared/test_shared_directory.py::test_socket_has_the_mode_of_the_shared_directory"
    ],
    "Files that root creates": [
        "runtime/shared/test_users.py::test_files_created_by_root_belong_to_the_service_user",
        "runtime/shared/test_users.py::test_members_of_the_group_connect_and_take_over",
        "runtime/shared/test_users.py::test_a_directory_that_is_not_shared_stays_private",
    ],
    "A node that is not shared": [
        "runtime/shared/test_shared_directory.py::test_inspection_socket_requires_a_private_directory",
        "cli/commands/test_status.py::test_data_dir_option_reaches_embedded_node",
    ],
    "On Windows": ["system/windows/windows_check.py::test_local_sockets_need_write_access_on_both_sides"],
    # The Redis port
    "If a password is set": ["server/test_authentication.py::test_commands_before_auth_get_noauth"],
    "A client with the password": ["server/test_authentication.py::test_redis_py_authenticates"],
    "Unauthenticated Redis": [
        "repository/test_security_policy.py::test_documented_limits_match_the_code",
        "server/common/test_unauthenticated.py::test_oldest_unauthenticated_connection_is_evicted",
        "server/common/test_unauthenticated.py::test_authentication_deadline_is_not_extended_by_traffic",
        "server/test_authentication.py::test_large_command_before_auth_closes_the_connection",
    ],
    "Without a password": ["server/common/test_unauthenticated.py::test_idle_connection_stays_open_without_password"],
    # The HTTP port
    "If a token is set": [
        "server/test_authentication.py::test_request_without_valid_token_gets_401",
        "server/http/test_server.py::test_health_and_readiness_probes",
    ],
    "A client with the token": [
        "server/test_authentication.py::test_cli_client_authenticates_with_token",
        "server/http/test_members.py::test_admin_operations_are_disabled_with_only_a_data_token",
    ],
    "Unauthenticated HTTP": [
        "repository/test_security_policy.py::test_documented_limits_match_the_code",
        "server/common/test_unauthenticated.py::test_oldest_unauthenticated_connection_is_evicted",
        "server/common/test_unauthenticated.py::test_authentication_deadline_is_not_extended_by_traffic",
    ],
    "To prevent DNS rebinding": [
        "server/http/test_auth.py::test_unknown_host_gets_421_except_on_probes",
        "server/http/test_auth.py::test_non_loopback_address_allows_any_name_unless_configured",
        "cli/test_main.py::test_insecure_agent_logs_warnings",
    ],
    # Authenticated clients
    "Large requests": [
        "repository/test_security_policy.py::test_documented_limits_match_the_code",
        "server/common/test_request_budget.py::test_stalled_requests_are_bounded_and_complete_request_is_served",
    ],
    # Reporting a vulnerability
    "huton has no private security address": [
        "repository/test_security_policy.py::test_the_package_metadata_has_no_contact"
    ],
}
"""Maps the first words of each claim to the tests under ``tests/`` that verify it."""


def security_claims() -> list[str]:
    """Return the list items and paragraphs of SECURITY.md, except the introduction, each as one line."""
    text = (ROOT / "SECURITY.md").read_text(encoding="utf-8")
    parts = re.split(r"\n\n|\n(?=- )", text)
    lines = [" ".join(part.removeprefix("- ").split()) for part in parts if not part.startswith("#")]
    return lines[1:]


@cache
def functions_of(file: str) -> frozenset[str]:
    tree = ast.parse((ROOT / "tests" / file).read_text(encoding="utf-8"))
    return frozenset(node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))


def test_each_claim_is_verified_by_existing_tests() -> None:
    """Update ``TESTS_BY_CLAIM`` when you add a claim or rename a test."""
    found = [[key for key in TESTS_BY_CLAIM if point.startswith(key)] for point in security_claims()]

    assert [point for point, keys in zip(security_claims(), found, strict=True) if len(keys) != 1] == []
    assert set(TESTS_BY_CLAIM) == {key for keys in found for key in keys}
    for test in (test for tests in TESTS_BY_CLAIM.values() for test in tests):
        file, _, name = test.partition("::")
        assert name in functions_of(file), test


# ------------------------------------------------------------------- claims that no other test verifies


def test_an_agent_listens_on_loopback() -> None:
    """Loopback is the default for all three ports."""
    options = {option.name: option.default for option in main.commands["agent"].params}

    for name in ("bind", "resp", "http"):
        assert parse_address(str(options[name])).is_loopback


@pytest.mark.slow
def test_nothing_is_unpickled() -> None:
    """No module imports a deserializer that can execute its input, except for the opt-ins in SECURITY.md."""
    # The failure reports of ``huton.testing`` read pickles without importing what they name.
    exceptions = [
        ROOT / "huton" / name
        for name in ("_api/codecs.py", "contrib/django/encoding.py", "tasks/_calls/values.py", "testing/call_format.py")
    ]
    for path in find_files(ROOT / "huton", "**/*.py"):
        allowed = {"pickle"} if path in exceptions else set()
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            names = [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
            names += [str(node.module)] if isinstance(node, ast.ImportFrom) else []
            assert {"pickle", "marshal", "shelve", "dill"} & set(names) <= allowed, path


@pytest.mark.anyio
@pytest.mark.real_time
async def test_data_on_disk_is_not_encrypted(tmp_path: Path) -> None:
    """A stored value appears as plain text in the files."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        await node.bucket("b").set("k", b"a confidential value")

    assert b"a confidential value" in content_of(tmp_path)


def content_of(directory: Path) -> bytes:
    return b"".join(path.read_bytes() for path in directory.rglob("*") if path.is_file())


def test_documented_limits_match_the_code() -> None:
    """SECURITY.md quotes the limits for unauthenticated connections and large requests."""
    from huton._server.common.listener import AUTH_TIMEOUT_S, UNAUTHENTICATED_MAX
    from huton._server.common.request_budget import REQUEST_BYTES_MAX
    from huton._server.redis.resp import UNAUTHENTICATED_BYTES_MAX

    text = " ".join(security_claims())
    assert text.count(f"slots and {UNAUTHENTICATED_MAX} more") == text.count(f"has {AUTH_TIMEOUT_S:g} seconds") == 2
    assert f"{UNAUTHENTICATED_BYTES_MAX >> 10} KiB for a command" in text
    assert f"take {REQUEST_BYTES_MAX >> 20} MiB of memory at most" in text


def test_the_package_metadata_has_no_contact() -> None:
    """Once the metadata has a contact, SECURITY.md must direct reports there."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]

    assert "urls" not in project
    assert "maintainers" not in project
    assert not [author for author in project["authors"] if "email" in author]
