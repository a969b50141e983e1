"""Format the non-default options of a run that a reader needs in order to follow the run's explanation."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.sim.limits import CONSTANTS
from huton.sim.options import Options, format_duration

DEFAULT_OPTIONS: Final = Options()

LIMIT_TEMPLATES: Final[tuple[tuple[Callable[[Options], int], str], ...]] = (
    (lambda options: options.disk.overlay_bytes_max, "checkpoint after {} bytes of changes"),
    (lambda options: options.log_entries_kept, "log compaction keeps {} entries"),
    (lambda options: options.sessions_max, "at most {} sessions (the least recently used is evicted)"),
    (lambda options: options.recent_bytes_max, "{} bytes of watch history"),
    (lambda options: options.requests_max, "at most {} pending requests per member"),
    (lambda options: options.inflight_messages_max, "at most {} in-flight messages per follower"),
    (lambda options: options.append_bytes_max, "at most {} bytes of entries per message"),
    (lambda options: options.uncommitted_bytes_max, "at most {} uncommitted bytes on the leader"),
)

DURATION_TEMPLATES: Final[tuple[tuple[Callable[[Options], int], str], ...]] = (
    (lambda options: options.session_idle_ns, "session idle timeout {}"),
    (lambda options: options.request_timeout_ns, "request timeout {}"),
    (lambda options: options.election_timeout_ns, "election timeout {}"),
)


def format_settings(options: Options) -> str:
    """Describe the limits and timeouts in *options* that differ from the defaults. Return "" if none do."""
    parts = [
        template.format(value(options))
        for value, template in LIMIT_TEMPLATES
        if value(options) != value(DEFAULT_OPTIONS)
    ]
    parts += [
        template.format(format_duration(value(options)))
        for value, template in DURATION_TEMPLATES
        if value(options) != value(DEFAULT_OPTIONS)
    ]
    lowered = {option: constant for option, _, constant in CONSTANTS if getattr(options.limits, option)}
    parts += [f"{constant} is {getattr(options.limits, option)}" for option, constant in lowered.items()]
    if options.apart:
        parts.append(f"{' and '.join(options.apart)} can reach each other only through a third member")
    if options.core:
        parts.append(f"only {' '.join(options.core)} recover when the faults end")
    return "; ".join(parts)
