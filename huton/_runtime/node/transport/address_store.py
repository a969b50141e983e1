"""Persist a node's address book, which holds the last known addresses of the cluster's members."""

from __future__ import annotations

from functools import partial
from typing import Final, NoReturn

from huton._runtime.eventloop.env import Env
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.logs.errors import ErrorLog
from huton._util.system.loggers import get_logger
from huton.core.peers import AddressBook
from huton.core.raft.types import Member
from huton.core.storage.interface import Storage
from huton.errors import NoSpace, StorageError

log = get_logger("huton.node")


class AddressStore:
    """Writes the address book record to disk. A newer record replaces one that is not yet written.

    Args:
        env: provides worker threads.
        storage: stores the record.
    """

    def __init__(self, env: Env, storage: Storage) -> None:
        self._env: Final = env
        self._storage: Final = storage
        self._unsaved: bytes | None = None
        self._wakeup = Wakeup()
        self._error_log = ErrorLog(log)

    def save_soon(self, record: bytes) -> None:
        """Schedule *record* to be written in the background."""
        self._unsaved = record
        self._wakeup.set()

    async def run(self) -> NoReturn:
        """Write scheduled records until cancelled.

        Raises:
            StorageError: the disk failed.
        """
        while True:
            await self._wakeup.wait()
            if self._unsaved is not None:
                record, self._unsaved = self._unsaved, None
                await self.write(record)

    async def write(self, record: bytes) -> None:
        """Write *record* now. A full disk only causes a warning.

        Raises:
            StorageError: the disk failed.
        """
        try:
            await self._env.offload.run_sync(partial(self._storage.save_peers, record))
        except NoSpace:
            log.warning("no disk space to save the member addresses; they will be rediscovered through peers or seeds")
        except OSError as error:
            raise StorageError(f"the disk failed: {error}") from error
        except StorageError:
            raise
        except Exception as error:
            self._error_log.report("saving the member addresses", error)


def load_address_book(storage: Storage, me: Member) -> tuple[AddressBook, int, str]:
    """Load the stored member addresses, and return ``(address book, start count, last address)``.

    The start count is the number of times that the node *me* has started as a member. The last address is that node's
    own.
    """
    book = AddressBook.decode(storage.peers)
    if storage.cluster_info is None:
        return book, 0, ""
    if storage.peers is None:
        book.set_members(storage.cluster_info.configuration.members)
    return (book, *book.record_start(me))
