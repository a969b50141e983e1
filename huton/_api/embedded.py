"""Run a node in this process. ``open_node`` imports this module on demand, because it loads Raft and the storage."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import trio

from huton._api.node import Node
from huton._api.pickling import allow_pickling
from huton._lmdb.markers import DirectoryIdentity
from huton._runtime.backend.local import LocalBackend
from huton._runtime.backend.remote.handlers import install_rpc_handler, serve_inspection_socket
from huton._runtime.backend.remote.local_clients import serve_key_holder
from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.thread_guard import ThreadGuard, register_member
from huton._runtime.node.adoption import check_cluster_id, check_stored_cluster, open_storage
from huton._runtime.node.credentials_file import CredentialsFile
from huton._runtime.node.driver import wait_for_tick
from huton._runtime.node.key_file import load_cluster_keys
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.port_secrets import check_client_ports, check_peer_port
from huton._runtime.node.restore import check_restore, read_origin
from huton._runtime.node.system import system_env
from huton._runtime.node.tls_reload import CertificateReloader
from huton._runtime.node.transport.listener import check_ports, listen, watch_address, wrap_tls
from huton._util.exception_groups import is_only
from huton._util.security.tls import source_of
from huton._util.system.files import discard_tree
from huton.config import (
    Config,
    DirectoryConfig,
    restores_on_start,
)
from huton.core.peers import AddressBook
from huton.core.storage.interface import Storage
from huton.core.wire.bootstrap import MEMBERS_MAX
from huton.errors import ConfigError, Fenced, StorageError

if TYPE_CHECKING:
    from huton._runtime.backups.service import NodeBackups

PORTS_MODULE: Final = "huton._server.embedded_ports"
"""The module that serves HTTP and Redis clients. It is on a higher layer, and is loaded only if a port is set."""


@asynccontextmanager
async def open_embedded(
    config: Config,
    env: Env | None,
    prepare: Callable[[LocalNode], object] = lambda _: None,
    restore_time_ms: int | None = None,
    finish: Callable[[LocalNode, Storage], object] = lambda *_: None,
    *,
    must_be_new: bool = False,
    is_restart: bool = False,
) -> AsyncIterator[Node]:
    """Run the node that *config* describes for the duration of the block. See ``open_node``.

    *prepare* is called before the node starts. With *restore_time_ms*, a restore takes that moment from an archive.
    *finish* is called if the node has stopped without an error, before its storage is closed.
    With *must_be_new*, a directory that belongs to a cluster raises ``ConfigError``.
    *is_restart* says that the node replaces a running one, so the file in ``restore`` may have changed since.
    It then raises ``Fenced`` instead of fencing a later instance.
    """
    if env is None:
        env = system_env(config)
    must_fetch = await env.offload.run_sync(partial(check_restore, config))
    ports = None
    if config.http is not None or config.resp is not None:
        ports = await env.offload.run_sync(lambda: import_module(PORTS_MODULE).EmbeddedPorts(config))
    credentials_file = None
    if config.credentials_file is not None:
        credentials_file = await env.offload.run_sync(partial(CredentialsFile, config.credentials_file))
    check_client_ports(config, has_client_ports=ports is not None)
    check_peer_port(config)
    try:
        storage = await env.offload.run_sync(partial(open_storage, config, env, env.random.randbytes(16)))
    except OSError as error:
        raise StorageError(f"{error.filename or config.data_dir}: {error.strerror or error}") from error
    try:
        if must_be_new and storage.cluster_info is not None:
            raise ConfigError(f"{config.data_dir} already belongs to a cluster: restore into a new directory")
        if isinstance(config, DirectoryConfig):
            check_stored_cluster(config, storage)
            config = attrs.evolve(config, name=storage.identity.name)
        if config.restore and storage.cluster_info is not None and not (is_restart or restores_on_start(config)):
            from huton._runtime.node.ignored_restore import check_is_restored

            cluster_id = storage.cluster_info.cluster_id.hex()
            await env.offload.run_sync(partial(check_is_restored, config, cluster_id, storage))
        _check_bootstrap_config(config, storage)
        check_cluster_id(config, storage)
        certificates = None
        if config.tls is not None and (source := source_of(config.tls)) is not None:
            certificates = CertificateReloader(env, config.tls, source, config.name)
            await certificates.load()
        start_check = fence = None
        if restores_on_start(config):
            from huton._runtime.backups.fence import Fence

            fence = Fence(config, env)
        elif config.backup_dir or config.backup_url:
            from huton._runtime.backups.outdated import check_at_start

            start_check = await check_at_start(config, env, storage)
        keys = await env.offload.run_sync(partial(load_cluster_keys, config)) if config.key_source else None
        listeners, address = await listen(
            config, env, AddressBook.decode(storage.peers).lookup(storage.identity.node_id)
        )
        identity = DirectoryIdentity(config.data_dir)
        local_node = None
        try:
            restored = None
            if fence is not None:
                from huton._runtime.backups import takeover

                await check_ports(env, {"resp": config.resp, "http": config.http})
                storage = await takeover.check_directory(config, env, storage, fence, is_restart=is_restart)
                restored = await takeover.restore_directory(config, env, storage, fence)
            elif config.restore is not None:
                from huton._runtime.backups.restore_source import fetch_restore, open_backup_file

                if must_fetch:
                    restored = await fetch_restore(config, env, storage, restore_time_ms)
                else:
                    restored = await open_backup_file(config, env, storage)
            download = restored.path if restored is not None and must_fetch else None
            origin = None
            if config.restore or config.backup_dir or config.backup_url:
                origin = await env.offload.run_sync(partial(read_origin, config.data_dir))
            is_fetched = download is not None or (must_fetch and isinstance(config.restore, Path))
            node_config = attrs.evolve(config, restore=download) if is_fetched else config
            local_node = LocalNode(node_config, env, storage, address, keys, origin=origin, restored=restored)
            local_node.credentials = None if credentials_file is None else credentials_file.credentials
            backend = LocalBackend(local_node)
            backend.certificates = certificates
            allow_pickling(backend, config)
            node = Node(backend)
            if fence is None:
                _serve_peer_port(backend, node)
            is_on_disk = identity.remember(keep_open=False)
            local_node.check_directory = partial(_check_directory, local_node.guard, identity)
            backups: NodeBackups | None = None
            if fence is not None:
                from huton._runtime.backups.service import FencedBackups

                local_node.is_state_verified = restored is None
                backups = FencedBackups(backend, config, origin, fence)
            elif start_check is not None:
                from huton._runtime.backups.service import NodeBackups

                local_node.is_state_verified = start_check.is_state_verified
                backups = NodeBackups(backend, config, origin, start_check)
            prepare(local_node)
            async with (
                _compacting_afterwards(local_node),
                backend.run(wrap_tls(local_node.tls, listeners), None if backups is None else backups.finish),
            ):
                if local_node.driver is not None:
                    members = local_node.driver.replica.status().configuration.members
                    check_peer_port(config, has_other_members=any(each.id != local_node.me.id for each in members))
                if is_on_disk:
                    local_node.start_soon(_watch_directory, local_node)
                if fence is None:
                    local_node.start_soon(serve_inspection_socket, backend, node)
                if credentials_file is not None:
                    local_node.start_soon(credentials_file.reload_on_change, env)
                if keys is not None:
                    local_node.start_soon(keys.reload_on_change, env, local_node.disconnect_all)
                if certificates is not None:
                    local_node.start_soon(certificates.run, local_node.disconnect_all)
                if listeners:
                    local_node.start_soon(watch_address, config, env, address)
                if download is not None:
                    local_node.start_soon(_remove_after_restore, backend, env, download)
                if backups is not None:
                    await backups.prepare_to_serve()
                    local_node.start_soon(backups.run)
                if fence is not None:  # Until now, the storage may have lacked a write.
                    _serve_peer_port(backend, node)
                    local_node.start_soon(serve_inspection_socket, backend, node)
                async with nullcontext() if ports is None else ports.serve(local_node, backend.server_context(node)):
                    with register_member(local_node.guard, lambda: backend.core.me.address):
                        yield node
            finish(local_node, storage)
        except ExceptionGroup as group:
            # Several tasks may notice at once that the directory is gone.
            if (loss := identity.describe_loss()) and group.split((StorageError, trio.ClosedResourceError))[1] is None:
                raise StorageError(loss) from None
            raise
        finally:
            with trio.CancelScope(shield=True):  # A cancellation would replace the error that ends the block.
                for listener in listeners:
                    await trio.aclose_forcefully(listener)
            if fence is not None and not (local_node is not None and local_node.is_handing_over):
                await fence.withdraw()
    finally:
        # All worker threads have ended, so the storage is no longer in use.
        with trio.CancelScope(shield=True):
            await env.offload.run_sync(storage.close)


def _serve_peer_port(backend: LocalBackend, node: Node) -> None:
    install_rpc_handler(backend.core, node, backend.warning_log)
    if backend.core.keys is not None:
        backend.core.transport.serve_http_client = partial(serve_key_holder, backend, node)


@asynccontextmanager
async def _compacting_afterwards(local_node: LocalNode) -> AsyncIterator[None]:
    """Compact the files after a block that ends normally or is cancelled, which is how an agent stops."""
    try:
        yield
    except BaseException as error:
        if is_only(error, trio.Cancelled):
            await local_node.compact_at_close()
        raise
    await local_node.compact_at_close()


async def _remove_after_restore(backend: LocalBackend, env: Env, download: Path) -> None:
    with suppress(trio.ClosedResourceError, Fenced):
        try:
            await backend.wait_ready()
        finally:
            with trio.CancelScope(shield=True), suppress(OSError):
                await env.offload.run_sync(lambda: discard_tree(download) if download.is_dir() else download.unlink())


def _check_directory(guard: ThreadGuard, identity: DirectoryIdentity) -> None:
    if loss := identity.describe_loss():
        guard.close(loss)
        raise StorageError(loss)


async def _watch_directory(local_node: LocalNode) -> None:
    """Stop the node once its data directory is gone. The node also checks before each write to its log."""
    while True:
        await wait_for_tick(local_node.env.clock, local_node.driver)
        local_node.check_directory()


def _check_bootstrap_config(config: Config, storage: Storage) -> None:
    if config.expect is not None and config.expect > MEMBERS_MAX:
        raise ConfigError(
            f"expect: a cluster can be bootstrapped with at most {MEMBERS_MAX} members, got {config.expect}"
        )
    if storage.cluster_info is None and config.expect is None and not config.join and not config.cluster_id:
        raise ConfigError(
            f"expect: {config.data_dir} is not initialized: set expect=1 (or the number of initial "
            "members) to create a cluster, or join= to join one"
        )
    if storage.cluster_info is None and storage.promise is not None and config.join:
        raise ConfigError(
            f"join: {config.data_dir} has already promised to bootstrap a cluster: start it with expect "
            "as before, or join with a new data directory"
        )
