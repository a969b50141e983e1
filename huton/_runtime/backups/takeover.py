"""The start of a node that has restore on start: keep or replace its data directory, claim, and restore.

Two copies of a directory must never continue one timeline, because the late segment of one would hide the entries of
the other. So a directory continues only if it provably is that of the last instance, or if it comes from a node
without this feature. All other starts restore into a new timeline.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from huton._lmdb.directory import PREVIOUS_DIRECTORY
from huton._runtime.backups.fence import FENCED_REMEDY, Fence
from huton._runtime.backups.outdated import compare, describe_outdated, read_stopped
from huton._runtime.backups.restore_source import continue_latest, plan_start
from huton._runtime.eventloop.env import Env
from huton._runtime.node.recovery.rejoin import set_data_aside
from huton._runtime.node.recovery.startup import verify_state
from huton._runtime.node.restore import InitialState, read_origin, restore_error, save_origin
from huton._util.system.loggers import get_logger
from huton.config import Config
from huton.core.archive.commits import find_pending, fork_point, has_user_write, list_claims
from huton.core.archive.history import TIMELINES
from huton.core.archive.plan import choices, conflicts
from huton.core.archive.prefix import survey_prefix
from huton.core.archive.standing import LocalData, Standing, compare_with_start, has_skipped_restore
from huton.core.archive.survey import Survey
from huton.core.raft.types import Index
from huton.core.storage.interface import Storage
from huton.errors import ConfigError, Fenced, FormatTooNew

log: Final = get_logger("huton.backup")

LOG_PAGE_BYTES: Final = 1 << 20

REMEDY: Final = (
    "To continue from the backups, start with an empty data directory. "
    "To keep the directory's data instead, start it with a new place for its backups"
)


@contextmanager
def reporting_errors(fence: Fence) -> Iterator[None]:
    """Turn a failure of the storage into the ``ConfigError`` of a start."""
    try:
        yield
    except OSError as error:
        raise restore_error(str(fence.store.url), error) from error
    except FormatTooNew as error:
        raise ConfigError(f"restore: {fence.store.url}: {error}") from error


async def check_directory(config: Config, env: Env, storage: Storage, fence: Fence, *, is_restart: bool) -> Storage:
    """Return *storage*, for which *fence* then has a claim, or an empty one if a restore must replace it.

    Args:
        is_restart: whether huton itself replaces the process of a running instance, which must not fence a later one.

    Raises:
        Fenced: this is such a restart, and a later instance has started.
        ConfigError: the backup storage failed, or the directory can neither continue nor be replaced.
        StorageError: the disk failed.
    """
    if storage.cluster_info is None:
        return storage
    record = await fence.read_record(storage.cluster_info.cluster_id.hex(), storage.log_bounds.hard_state.term)
    claim = record and record.claim
    if is_restart and claim:
        with reporting_errors(fence), suppress(FileNotFoundError):  # The survey tells a lost mount from an empty one.
            if list_claims(await fence.store.names(TIMELINES))[-1:] > [claim]:
                raise Fenced(f"a later instance has started from {fence.store.url}. {FENCED_REMEDY}")
    await verify_state(env, storage)
    local = await read_stopped(config, env, storage)
    if local is None:
        raise ConfigError(
            f"restore: {config.data_dir} belongs to a cluster of several members, and restore on start is for a single "
            "node: remove the restore option"
        )
    origin = await env.offload.run_sync(partial(read_origin, config.data_dir))
    with reporting_errors(fence):
        survey, standing = await compare(fence.store, local, origin)
        backups = local.history and compare_with_start(survey, local.history)
        is_latest = claim and claim == max(survey.claims, default="") and not standing.is_outdated
        if record is not None and is_latest and backups != "ahead" and record.site == fence.describe_site():
            fence.continue_claim(record, survey.claims[record.claim])
            # A crash may have come between the sync of the first write and the update of the record.
            fence.must_write = record.is_idle and await env.offload.run_sync(partial(_has_logged_write, storage))
            fence.must_write |= backups == "behind"
            return storage
        decide = partial(_must_restore, config, fence, local, is_covered=record is not None)
        # Only a comparison after the claim is final. The first one stops a hopeless start before it fences.
        if not decide(survey, standing):
            is_new = origin is not None and local.is_restored and local.history is None
            await fence.make_claim(survey, origin.first_revision if origin and is_new else local.highest)
            survey, standing = await compare(fence.store, local, origin)
            if not decide(survey, standing):
                fence.must_write = True
                return storage
    log.log(
        logging.WARNING if standing.is_outdated else logging.INFO,
        "%s is restored from %s, and its old files move to %s",
        config.data_dir,
        fence.store.url,
        config.data_dir / PREVIOUS_DIRECTORY,
    )
    set_aside = partial(set_data_aside, env, config.data_dir, storage, env.random.randbytes(16), rejoins=False)
    return await env.offload.run_sync(set_aside)


def _has_logged_write(storage: Storage) -> bool:
    """Return whether the log of *storage* has a write of a user."""
    first, last = storage.log_bounds.base.index + 1, storage.log_bounds.last_index
    while first <= last:
        entries = storage.read_log(Index(first), last, LOG_PAGE_BYTES)
        if any(map(has_user_write, entries)):
            return True
        first += len(entries)
    return False


def _must_restore(
    config: Config, fence: Fence, local: LocalData, survey: Survey, standing: Standing, *, is_covered: bool
) -> bool:
    """Return whether to replace the directory. Raise ``ConfigError`` if it may not continue either."""
    url, found, timeline = fence.store.url, choices(survey), local.history.timeline if local.history else None
    if timeline is None and not local.last_write:
        return True  # It was only ever opened to read.
    stored = survey.last_writes().get(local.cluster_id[:8], -1)
    is_stored = standing.is_backed_up if standing.is_outdated else stored >= local.last_write
    is_outdated, is_idle, is_replaceable = standing.is_outdated, False, False
    if timeline is not None:
        is_outdated |= any(each.name > timeline.name for each in find_pending(survey))
        is_idle = not (timeline.counts_as_write or local.is_restored) and local.last_write <= timeline.floor
        # The record says nothing about a prefix that was emptied, and in which another cluster has begun.
        others = [each for name, each in survey.histories.items() if each and name != timeline.name]
        is_covered &= stored >= 0 or any(e.timeline.line == timeline.line or timeline.cluster in e.seen for e in others)
        has_successor = any(floor > timeline.floor for path, floor in survey.claims.items() if path != fence.claim)
        is_replaceable = is_idle or is_covered or (is_stored and has_successor and not local.is_restored)
        # If objects were deleted, the directory may have the only copy of its data.
        catalog = survey.catalog(timeline.name)
        end = catalog.last or next(reversed(catalog.segments), None)
        is_replaceable &= (is_idle or is_stored) if end is None else bool(catalog.leading_to(end.last))
    if local.history and (backups := compare_with_start(survey, local.history)) != "level":
        # A directory that continued would hide the later segments, whose names may not show an acknowledged write.
        is_replaceable = backups == "ahead" and (is_replaceable or is_idle)
    if is_outdated or (found and is_replaceable):
        subject = describe_outdated(config, fence.store) if is_outdated else f"{config.data_dir} must be restored"
        if not (is_covered or is_idle or is_stored):
            raise ConfigError(f"restore: {subject}, and it may have writes that they lack. {REMEDY}")
        if len(found) > 1:
            raise ConfigError(
                f"restore: {subject}, and the backups belong to {len(found)} clusters, of which you must restore one "
                f"by name. {REMEDY}"
            )
        return True
    if has_skipped_restore(survey, local):
        raise ConfigError(
            f"restore: {url} is not restored, because a program without restore on start has written to "
            f"{config.data_dir} first: give all programs the same settings. {REMEDY}"
        )
    if standing.has_source_continued or (timeline is not None and conflicts(survey, timeline)):
        raise ConfigError(
            f"restore: another cluster has stored writes in {url} that {config.data_dir} lacks, so a later start "
            f"could not choose. {REMEDY}"
        )
    return False


async def restore_directory(config: Config, env: Env, storage: Storage, fence: Fence) -> InitialState | None:
    """Return the latest state for an empty *storage*, once the earlier instances have stopped serving.

    Raises:
        ConfigError: the backups are damaged or forbidden, or have a conflict.
        BackupUnavailable: the storage is down.
    """
    state = None
    if storage.cluster_info is None:
        with reporting_errors(fence):
            survey = await survey_prefix(fence.store)
            if not fence.claim:
                plan_start(survey)  # A start that fails anyway must not fence.
                survey = await fence.make_claim(survey)
            state, origin = await continue_latest(config, env, fence.store, survey, fence.floor)
        await env.offload.run_sync(
            partial(save_origin, config.data_dir, replace(origin, latest_of=str(fence.store.url)))
        )
        # A pending timeline would become the head, and take back what this one lets clients read.
        fence.must_write = any(fork_point(each) != state.position for each in find_pending(survey))
        fence.is_covered = True
    await fence.wait_for_takeover()
    return state
