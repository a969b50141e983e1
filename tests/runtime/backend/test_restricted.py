"""A client that is limited to buckets neither submits commands for other buckets nor sees their metrics."""

from __future__ import annotations

from types import SimpleNamespace

import attrs
import pytest

from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.backend.restricted import restrict_backend, restrict_metrics
from huton.core.access.policy import Permissions, Role
from huton.core.kv.commands import Set, encode_command
from huton.errors import PermissionDenied

LIMITED, UNLIMITED = Permissions("shop", Role.READ, frozenset([b"own"])), Permissions("all", Role.READ, None)
OWN, OTHER = (encode_command(Set(bucket, b"k", b"v")) for bucket in (b"own", b"other"))


def test_commands_are_checked_against_the_current_buckets_whatever_the_role() -> None:
    submitted, permissions = [], [UNLIMITED]
    backend = restrict_backend(SimpleNamespace(submit=submitted.append, name="a"), lambda: permissions[-1])
    backend.submit(OTHER)
    permissions.append(LIMITED)
    backend.submit(OWN)
    for command in (OTHER, lambda: OTHER):
        with pytest.raises(PermissionDenied):
            backend.submit(command)

    assert (submitted, backend.name) == ([OTHER, OWN], "a")


def test_metrics_omit_other_buckets_and_their_queues() -> None:
    required = {field.name: None for field in attrs.fields(Metrics) if field.default is attrs.NOTHING}
    counts = {b"own": 1, b"other": 2}
    metrics = Metrics(**required, keys=counts, evicted_keys=counts, queues={b"own/mail": 3, b"other/mail": 4})
    limited = restrict_metrics(metrics, LIMITED)

    assert (limited.keys, limited.evicted_keys, limited.queues) == ({b"own": 1}, {b"own": 1}, {b"own/mail": 3})
    assert restrict_metrics(metrics, UNLIMITED) == metrics
