"""Track which caches have no quorum, for the option ``fail_open``.

A request that finds no quorum has waited for ``request_timeout``. So that the following ones need not wait, they skip
the cache, while a background thread repeats a read until the cluster answers.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from contextlib import suppress
from typing import Final

import huton
from huton._util.system.loggers import get_logger
from huton.contrib.django.locations import Location
from huton.contrib.django.options import CacheOptions

log = get_logger("huton.contrib.django")

OUTAGE_ERRORS: Final = (huton.NoLeader, huton.OutcomeUnknown)

PROBE_INTERVAL_S: Final = 0.5

_probes: Final = huton.process_local(dict[Location, threading.Thread])

skipped_in_outages: Final = huton.process_local(Counter[tuple[Location, str]])
"""Returns how many writes this process has skipped, by location and bucket."""


def is_down(options: CacheOptions) -> bool:
    """Return whether the cache's cluster has not answered since ``note_outage``. A forked child starts afresh."""
    probe = _probes().get(options.nodes.location)
    return probe is not None and probe.is_alive()


def note_outage(options: CacheOptions, error: Exception) -> None:
    """Record that a request of the cache has failed with *error*, one of ``OUTAGE_ERRORS``."""
    if not is_down(options):
        log.warning("the cache is bypassed until its cluster answers: %s", error)
        probe = threading.Thread(target=_probe, args=(options,), name="huton-cache-probe", daemon=True)
        probe.start()
        _probes()[options.nodes.location] = probe


def _probe(options: CacheOptions) -> None:
    with suppress(Exception):  # The next request reports any other problem.
        while True:
            with suppress(*OUTAGE_ERRORS):
                options.nodes.get().bucket(options.bucket).ttl("probe")
                log.warning("the cache is in use again")
                return
            time.sleep(PROBE_INTERVAL_S)
