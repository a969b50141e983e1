"""The per-connection state of a Redis client: its settings, open transaction and pending push messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from huton._runtime.backend.restricted import restrict_backend
from huton._runtime.backend.submit import ReadWriteBackend
from huton._server.redis.deliveries import Delivery
from huton._server.redis.resp import Reply, encode
from huton._server.redis.server_state import ServerState
from huton._server.redis.subscriptions import Subscriptions
from huton._server.redis.transport import RedisTransport
from huton._server.redis.watch_tracking import KeyWatch
from huton._util.log_limiter import WRONG_PASSWORD
from huton.core.access.policy import DATA_ACCESS, Permissions
from huton.core.kv.commands import check_bucket_name

if TYPE_CHECKING:
    from huton._server.redis.resp import Command


MESSAGES_BYTES_MAX: Final = 32 << 20
"""Maximum size of a client's pending push messages. A client that exceeds this size is disconnected, as in Redis."""

DEFAULT_BUCKET: Final = b"0"
"""The bucket (key namespace) that a new connection starts in. It is equivalent to Redis' database 0."""


class RedisSession:
    """The state of one Redis connection.

    Args:
        server: the state shared by all connections.
        client_id: an id that is unique within the server.
        warn: logs a warning about the client. Takes the kind of warning and details.

    Attributes:
        backend: provides access to the data.
        addresses: the client's and the server's end of the connection, each as ``host:port``.
        connected_ns, active_ns: when the client connected, and when its latest command began.
        last_command: the name of that command, as the client spelled it.
        bucket: the name of the selected bucket.
        protocol: the RESP version of replies, 2 or 3.
        authenticated: whether the client has authenticated. Always true if the server requires no credential.
        permissions: what the client may do once it has authenticated.
        closing: whether to close the connection after sending the pending replies.
        partial_command_bytes: the memory that a partly received command will need, if there is such a command.
        messages: encoded push messages that have not been sent yet.
        wake: wakes the connection handler so that it sends the push messages.
        unsent_pops: the popped elements whose replies have not been sent yet.
        sent_receipts: on a broker, the receipts of the pops whose replies were sent since the last pop began.
        transport: the connection's transport, while its handler is running.
        queue: the (implementation, command) pairs queued since MULTI, or None outside a transaction. This and the next
            three attributes are managed by ``huton._server.redis.commands.transactions``.
        queued_bytes: the total size of the queued commands.
        transaction_aborted: whether a command was rejected while queueing.
        queued_bucket: the bucket of the last queued SELECT, if any; tracked only for named credentials.
        watched: the keys that the client watches with WATCH, indexed by bucket and key.
        subscriptions: the channels and patterns that the client subscribes to, or None if there are none.
        has_asked_for_master: whether the client has sent ``SENTINEL GET-MASTER-ADDR-BY-NAME``.
        keep_alive: sends a keep-alive, if the client accepts those and is waiting for a reply.
    """

    def __init__(self, server: ServerState, client_id: int, warn: Callable[[str, str], None] | None = None) -> None:
        self.server = server
        self.backend: ReadWriteBackend = server.backend
        if server.credentials is not None:
            self.backend = restrict_backend(self.backend, self.get_permissions)
        self.client_id = client_id
        self.addresses = ("", "")
        self.connected_ns = server.clock.now()
        self.active_ns = self.connected_ns
        self.last_command = b""
        self.warn = _ignore_warning if warn is None else warn
        self.library: dict[str, str] = {"lib-name": "", "lib-ver": ""}
        self.closing = False
        self.partial_command_bytes = 0
        self.messages: list[bytes] = []
        self.wake: Callable[[], None] = _noop
        self.unsent_pops: list[Delivery] = []
        self.sent_receipts: list[bytes] = []
        self.transport: RedisTransport | None = None
        self.watched: dict[tuple[bytes, bytes], KeyWatch] = {}
        self.subscriptions: Subscriptions | None = None
        self.has_asked_for_master = False
        self.keep_alive: Callable[[], None] = _noop
        self._messages_bytes = 0
        self.reset()

    def reset(self) -> None:
        """Restore the state of a new connection."""
        self.protocol = 2
        self.discard_transaction()
        self.unsubscribe_all()
        self.authenticated = not self.server.requires_auth
        self.permissions = DATA_ACCESS
        self.name = b""
        self.select(DEFAULT_BUCKET)

    def get_permissions(self) -> Permissions:
        """Return the client's current permissions, which change with AUTH and RESET."""
        return self.permissions

    def discard_transaction(self) -> None:
        """Discard the queued commands and stop watching all keys."""
        # Any stands for ``CommandKind | LocalCommand``, whose module imports this one.
        self.queue: list[tuple[Any, Command]] | None = None
        self.queued_bytes = 0
        self.queued_bucket = b""
        self.transaction_aborted = False
        self.unwatch()

    def unwatch(self) -> None:
        """Stop watching all keys."""
        self.server.watches.remove(self.watched.values())
        self.watched = {}

    def unsubscribe_all(self) -> None:
        """End all subscriptions to channels and patterns."""
        if self.subscriptions is not None:
            self.subscriptions.close()
            self.subscriptions = None

    def confirm_sent(self) -> None:
        """Record that the replies to all pops so far have been sent."""
        while self.unsent_pops:
            receipt = self.unsent_pops.pop().receipt
            if receipt is not None and self.server.is_broker:
                self.server.deliveries.hold(receipt)
                self.sent_receipts.append(receipt)
            elif receipt is not None:
                self.server.deliveries.delete_receipt(receipt)

    def drop_unsent_receipts(self) -> None:
        """Delete the receipts of replies that the client reads slowly, because they would expire and repeat the pops.

        The elements are still put back if the connection breaks.
        """
        for position, delivery in enumerate(self.unsent_pops):
            if delivery.receipt is not None:
                self.server.deliveries.delete_receipt(delivery.receipt)
                self.unsent_pops[position] = Delivery(delivery.bucket, delivery.popped, None)

    def confirm_earlier_pops(self) -> None:
        """Record that the client pops again, which shows that it has accepted the earlier elements."""
        self.server.deliveries.confirm(self.sent_receipts)
        self.sent_receipts.clear()

    def put_back_unsent(self) -> None:
        """Undo the pops whose replies have not been sent, the latest first."""
        while self.unsent_pops:
            self.server.deliveries.put_back(self.unsent_pops.pop())

    def record_auth_failure(self) -> None:
        """Count and log a failed authentication attempt."""
        self.server.stats.wrong_passwords += 1
        self.warn(WRONG_PASSWORD, "")

    def select(self, bucket: bytes) -> None:
        """Select *bucket* for subsequent commands.

        Raises:
            InvalidRequest: the bucket name is invalid.
        """
        self.bucket = check_bucket_name(bucket)

    def push_message(self, message: Reply) -> None:
        """Queue *message* to be sent between two replies. Disconnect the client if too many are pending."""
        self.push_encoded(encode(message, self.protocol))

    def push_encoded(self, pieces: list[bytes]) -> None:
        """Like ``push_message``, for a message that is already encoded."""
        if self.closing:
            return
        self._messages_bytes += sum(map(len, pieces))
        if self.messages and self._messages_bytes > MESSAGES_BYTES_MAX:
            self.pop_messages()
            self.closing = True
            self.warn("disconnected a Redis subscriber", "it reads its messages too slowly")
        else:
            self.messages += pieces
        self.wake()

    def pop_messages(self) -> list[bytes]:
        """Remove and return the pending push messages."""
        messages, self.messages = self.messages, []
        self._messages_bytes = 0
        return messages


def _noop() -> None:
    """Do nothing. This is each callback of a session until the connection handler starts."""


def _ignore_warning(kind: str, detail: str) -> None:
    """Discard a warning. This is the default ``warn`` callback, for callers that have no log."""
