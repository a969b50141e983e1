"""Two cluster keys, and settings that use them."""

from __future__ import annotations

from typing import Any

import huton
from huton._util.security.key_certificates import issue_client_keys
from huton._util.security.keys import CLUSTER_KEY, encode_key

OLD, NEW = (encode_key(CLUSTER_KEY, letter * 32) for letter in (b"x", b"y"))
CLIENT = issue_client_keys(OLD)


def config(**settings: Any) -> huton.Config:
    return huton.Config(name="a", data_dir="/unused", **settings)
