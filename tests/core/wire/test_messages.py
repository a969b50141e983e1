"""The class bytes and field names of messages stay as ``messages.toml`` records them."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from pathlib import Path

import attrs
import pytest

from huton.core.wire import admin, bootstrap, frames, handshake, messages, relay, rpc, snapshots
from huton.core.wire.codec import Codec

RECORDED = tomllib.loads(Path(__file__).with_name("messages.toml").read_text(encoding="utf-8"))

CODECS: Mapping[str, Codec[object]] = {
    "HANDSHAKE": handshake._CODEC,
    "ADDRESSES": handshake._ADDRESSES_CODEC,
    "RELAY": relay._CODEC,
    "MESSAGE": messages._CODEC,
    "BOOTSTRAP": bootstrap._CODEC,
    "ADMIN": admin._CODEC,
    "SNAPSHOT": snapshots._CODEC,
    "CLIENT": rpc._CODEC,
}


def test_each_frame_kind_is_recorded() -> None:
    """CHUNK is the exception, because its payload is raw snapshot data."""
    assert {kind.name for kind in frames.FrameKind} == {*CODECS, "CHUNK"}


@pytest.mark.parametrize("kind", CODECS)
def test_messages_keep_their_bytes_and_fields(kind: str) -> None:
    """A member of another release reads a message by its class byte and its field names."""
    recorded = {int(byte): set(text.replace(":", "").split()) for byte, text in RECORDED[kind].items()}

    assert recorded == {
        prefix[0]: {cls.__name__, *attrs.fields_dict(cls)} for cls, prefix in CODECS[kind]._prefixes.items()
    }
