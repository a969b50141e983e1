"""A small blocking client for an agent's HTTP API, used by the command line and the demo.

    client = HttpClient(Address("127.0.0.1", 7422))
    client.set("users", b"ada", b"1815")
    client.get("users", b"ada")            # b"1815"

Each call opens its own connection, so threads can share a client. The client never retries a write whose outcome is
unknown; the caller decides whether to repeat it.
"""

from __future__ import annotations

import base64
import http.client
import ipaddress
import json
import re
import ssl
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final
from urllib.parse import quote, urlencode

import attrs

from huton._util.security.keys import KeyContext, explain_key_failure
from huton._util.system.terminal import encode_argument
from huton._util.text import escape_controls, pair_to_json_fields
from huton._util.version import OLDEST_PEER_RELEASE
from huton.config import Address
from huton.errors import (
    AdminRequestRefused,
    ConfigError,
    CorruptRecord,
    HutonError,
    InvalidRequest,
    NoLeader,
    NotUpgraded,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    RequestError,
    StorageFull,
    WrongType,
)

PAGE_KEYS: Final = 1_000
"""Number of keys that ``scan`` requests per page."""

CHUNK_BYTES: Final = 1 << 17
"""Number of bytes read at a time when downloading a backup."""

READING_TARGETS: Final = re.compile(r"/v1/verification\?.*|/v1/buckets/[^/]+/commands")
"""A PUT of these targets need not write. A caller that sends writing commands calls ``check_writable`` itself."""

RETRY_DELAY_S: Final = 0.2
"""Seconds to wait before retrying a request."""

STREAM_TIMEOUT_S: Final = 8.0
"""Read timeout for watches. An agent sends a keep-alive at least every 5 seconds."""

_REVISION_HEADERS: Final = {
    "create_revision": "X-Huton-Create-Revision",
    "mod_revision": "X-Huton-Mod-Revision",
    "version": "X-Huton-Version",
}

_ERROR_TYPES: Final = {
    "no-leader": NoLeader,
    "order-refused": AdminRequestRefused,
    "corrupt-record": CorruptRecord,
    "forbidden": PermissionDenied,
    "overloaded": Overloaded,
    "storage-full": StorageFull,
    "outcome-unknown": OutcomeUnknown,
    "wrong-type": WrongType,
}


class Unreachable(HutonError):
    """The request did not reach an agent, or the reply to a read was lost. Nothing was written."""


class NotSent(Unreachable):
    """The server did not receive the whole request, so even a write may be sent again."""


@attrs.frozen
class KeyValuePair:
    """A key and its value.

    Attributes:
        ttl: seconds until the key expires, or None if it never does.
        revisions: ``create_revision``, ``mod_revision`` and ``version``, if the pair was read from a node.
    """

    key: bytes
    value: bytes
    ttl: float | None = None
    revisions: Mapping[str, Any] = attrs.field(factory=dict, eq=False)

    def to_json(self) -> dict[str, object]:
        """Return the pair as an entry of the HTTP API's key listing."""
        return {
            **pair_to_json_fields(self.key, self.value),
            **{name: self.revisions.get(name) for name in _REVISION_HEADERS},
            "ttl": self.ttl,
        }


@attrs.frozen(kw_only=True)
class CollectionPair(KeyValuePair):
    """A key that holds a collection, as a scan reports it. The ``value`` is empty.

    Attributes:
        length, size: the number of elements, and the bytes that they count towards a size limit.
    """

    type: str
    length: int
    size: int

    def to_json(self) -> dict[str, object]:
        entry = super().to_json()
        del entry["value"]
        return {**entry, "type": self.type, "length": self.length, "size": self.size}


@attrs.frozen
class Response:
    """An HTTP response with its whole body."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes


def _read_response(response: http.client.HTTPResponse) -> Response:
    return Response(response.status, response.headers, response.read())


@attrs.frozen(kw_only=True)
class NodeClient:
    """The calls of the HTTP API. A subclass decides how to reach a node, which may be any member of the cluster.

    Every call may raise ``Unreachable`` (also if the server is not a huton agent), or the ``RequestError`` that the
    node reports.

    Attributes:
        timeout: seconds to wait for a response. It exceeds the agent's request timeout, so that the agent can
            report the outcome.
        retry_timeout: seconds to keep retrying after ``NoLeader`` or ``Overloaded``. Both mean that nothing was
            written.
    """

    timeout: float = 15.0
    retry_timeout: float = 0.0

    @property
    def target(self) -> str:
        """The node that this client talks to, for messages."""
        raise NotImplementedError

    @property
    def found_closed(self) -> bool:
        """Whether a temporary node has served a request, because the data directory was closed."""
        return False

    def running_only(self) -> NodeClient:
        """Return a client for the same target that never opens a closed data directory."""
        return self

    def _connect(self) -> http.client.HTTPConnection:
        """Return a new connection to the node.

        Raises:
            NotSent: the node cannot be reached.
        """
        raise NotImplementedError

    def _headers(self) -> dict[str, bytes]:
        """Return the headers that every request has."""
        return {}

    def _hang_up_hint(self) -> str:
        """Return advice to append to the error message if the server closes the connection without a response."""
        return ""

    def status(self) -> dict[str, Any]:
        """Return the status of the agent and its cluster, from ``/v1/status``."""
        status = self._get_json("/v1/status", "cluster_id", "members")
        if "oldest_release" not in status:
            raise NotUpgraded(f"{self.target} runs a release of huton before {OLDEST_PEER_RELEASE}: upgrade it")
        return status

    def is_ready(self) -> bool:
        """Return whether the node can complete a linearizable read. This needs no token."""
        try:
            self._request("GET", "/ready")
        except RequestError:
            return False
        return True

    def metrics(self) -> str:
        """Return the node's metrics in the Prometheus text format."""
        return self._request("GET", "/metrics").body.decode()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        """Return the value of *key*, or None if it does not exist. The read is linearizable."""
        pair = self.get_pair(bucket, key)
        return None if pair is None else pair.value

    def get_pair(self, bucket: str, key: bytes) -> KeyValuePair | None:
        """Like ``get``, but also return the key's TTL and revisions."""
        response = self._request("GET", _keys_path(bucket, key))
        if response.status == http.HTTPStatus.NOT_FOUND:
            return None
        self._parse_revision(response)
        headers = response.headers
        revisions = {name: int(headers[header]) for name, header in _REVISION_HEADERS.items() if header in headers}
        ttl = headers["X-Huton-Ttl"]
        return KeyValuePair(key, response.body, None if ttl is None else float(ttl), revisions)

    def set(self, bucket: str, key: bytes, value: bytes, *, ttl: float | None = None) -> int:
        """Set *key*, optionally with a TTL in seconds, and return the revision of the write.

        Raises:
            OutcomeUnknown: the write may have been applied, or may still be.
        """
        query = "" if ttl is None else f"?ttl={ttl:.9f}"
        return self._parse_revision(self._request("PUT", _keys_path(bucket, key) + query, value))

    def set_many(self, bucket: str, pairs: Iterable[KeyValuePair]) -> None:
        """Set 1 to 10,000 keys.

        Pairs that have the same TTL are written together in one atomic write, and so are all pairs without a TTL.

        Raises:
            InvalidRequest: a pair exceeds a limit. Nothing was written.
            OutcomeUnknown: some pairs may have been written, or may still be.
        """
        lines = []
        for pair in pairs:
            lines.append(line := pair_to_json_fields(pair.key, pair.value))
            if pair.ttl is not None:
                line["ttl"] = pair.ttl
        self._put_lines(_keys_path(bucket), lines)

    def add_elements(self, bucket: str, lines: Iterable[Mapping[str, object]]) -> None:
        """Add elements to collections in one atomic write. The *lines* are those of ``/v1/buckets/{bucket}/elements``.

        Raises:
            InvalidRequest: a line exceeds a limit. Nothing was written.
            OutcomeUnknown: the write may have been applied, or may still be.
        """
        self._put_lines(f"{_keys_path(bucket).removesuffix('keys')}elements", lines)

    def _put_lines(self, target: str, lines: Iterable[Mapping[str, object]]) -> None:
        import msgspec  # slow to import

        self._parse_revision(self._request("PUT", target, msgspec.json.Encoder().encode_lines(lines)))

    def elements(self, bucket: str, key: bytes, cursor: str = "") -> dict[str, Any] | None:
        """Return one page of ``/v1/buckets/{bucket}/keys/{key}/elements``, or None if the key does not exist.

        Raises:
            WrongType: the key holds a string, or a collection whose elements HTTP does not offer.
        """
        response = self._request("GET", f"{_keys_path(bucket, key)}/elements?{urlencode({'cursor': cursor})}")
        return (
            None if response.status == http.HTTPStatus.NOT_FOUND else self._parse_json(response, "elements", "cursor")
        )

    def check_writable(self) -> None:
        """Raise ``ReadOnly`` if this client is known to lack write access."""

    def run_commands(self, bucket: str, commands: Sequence[Sequence[bytes]]) -> dict[str, Any]:
        """Run Redis commands atomically, and return the response of ``/v1/buckets/{bucket}/commands``."""
        import msgspec  # slow to import

        response = self._request("PUT", f"{_bucket_path(bucket)}/commands", msgspec.msgpack.encode(commands))
        try:
            return msgspec.msgpack.decode(response.body, type=dict[str, Any])
        except msgspec.DecodeError:
            raise self._protocol_error() from None

    def may_have_collections(self, bucket: str) -> bool:
        """Return False if no key of the cluster has ever held a collection."""
        return bool(self._list_keys(bucket, {"limit": 1, "collections": "true"})["collections_used"])

    def _list_keys(self, bucket: str, query: dict[str, bytes | int | str]) -> dict[str, Any]:
        return self._get_json(f"{_keys_path(bucket)}?{urlencode(query, quote_via=quote)}", "entries", "more")

    def delete(self, bucket: str, key: bytes) -> bool:
        """Delete *key* and return whether it existed.

        Raises:
            OutcomeUnknown: the deletion may have been applied, or may still be.
        """
        return self._request_no_content("DELETE", _keys_path(bucket, key))

    def scan(self, bucket: str, prefix: bytes = b"", *, limit: int | None = None) -> Iterator[KeyValuePair]:
        """Yield up to *limit* keys that begin with *prefix*, with their values, in key order.

        A key that holds a collection is a ``CollectionPair``.

        Each page is a linearizable read, but the scan as a whole is not a snapshot.
        """
        remaining = limit
        query: dict[str, bytes | int | str] = {"prefix": prefix, "collections": "true"}
        while True:
            query["limit"] = PAGE_KEYS if remaining is None else min(PAGE_KEYS, remaining)
            page = self._list_keys(bucket, query)
            for entry in page["entries"]:
                key, ttl = decode_bytes_field(entry, "key"), entry.get("ttl")
                if "type" in entry:
                    yield CollectionPair(
                        key, b"", ttl, entry, type=entry["type"], length=entry["length"], size=entry["size"]
                    )
                else:
                    yield KeyValuePair(key, decode_bytes_field(entry, "value"), ttl, entry)
            if remaining is not None:
                remaining -= len(page["entries"])
            if not page["more"] or remaining == 0:
                return
            query["after"] = decode_bytes_field(page["entries"][-1], "key")

    def watch(
        self, bucket: str, prefix: bytes = b"", *, since: int = 0, cluster_id: str | None = None
    ) -> Iterator[dict[str, Any]]:
        """Yield the batches of changes after revision *since*, until the connection breaks.

        Batches have the format of ``/v1/buckets/{bucket}/watch``, plus a ``cluster_id`` field. While nothing changes,
        an empty batch arrives every few seconds. If *cluster_id* is given and the agent belongs to another cluster,
        the watch ignores *since* and starts over with the current contents.

        Raises:
            Unreachable: the connection broke. Resume with the last ``revision`` and ``cluster_id``.
        """
        target = f"{_keys_path(bucket).removesuffix('keys')}watch?{urlencode({'prefix': prefix, 'since': since})}"
        with self._open_response("GET", target, None, read_timeout=STREAM_TIMEOUT_S) as response:
            if response.status != http.HTTPStatus.OK:
                self._raise_for_status(_read_response(response))
                return
            agent_cluster_id = response.headers["X-Huton-Cluster-Id"]
            if not since or cluster_id in (None, agent_cluster_id):
                for batch in self._read_batches(response, since):
                    yield {**batch, "cluster_id": agent_cluster_id}
                raise Unreachable(f"{self.target} closed the watch: it has stopped or lost contact with its cluster")
        yield from self.watch(bucket, prefix)

    def _read_batches(self, response: http.client.HTTPResponse, since: int) -> Iterator[dict[str, Any]]:
        """Yield the batches of changes in a watch's event stream, and an empty batch for each keep-alive."""
        if response.headers.get_content_type() != "text/event-stream":
            raise self._protocol_error()
        has_data = False
        with suppress(http.client.IncompleteRead):
            while (line := response.readline()).endswith(b"\n"):
                if line.startswith(b"data: "):
                    has_data = True
                    yield json.loads(line[6:])
                elif line.startswith(b"id: "):
                    since = int(line[4:])
                elif line == b"\n":
                    if not has_data:
                        yield {"revision": since, "reset": False, "complete": True, "changes": []}
                    has_data = False

    def backup(self, *, local: bool = False) -> Iterator[bytes]:
        """Yield the bytes of a backup of the cluster.

        If *local* is true, back up the agent's own copy of the data, which may be out of date; see ``Node.backup``.

        If an error is raised, the bytes yielded so far are not a usable backup.
        """
        with self._open_response("GET", f"/v1/backup?local={'true' if local else 'false'}", None) as stream:
            if stream.status == http.HTTPStatus.OK:
                while chunk := stream.read(CHUNK_BYTES):
                    yield chunk
                return
            response = _read_response(stream)
        self._raise_for_status(response)

    def buckets(self) -> Iterator[dict[str, Any]]:
        """Yield the name and usage of each bucket, from ``/v1/buckets``."""
        return self._list("buckets")

    def usage(self, bucket: str) -> dict[str, Any]:
        """Return the number of keys in *bucket*, its size and its size limit."""
        return self._get_json(f"{_bucket_path(bucket)}/usage", "keys", "size", "size_limit")

    def set_size_limit(self, bucket: str, limit: int | None) -> None:
        """Set the size limit of *bucket* in bytes, or remove it if *limit* is None."""
        method, query = ("DELETE", "") if limit is None else ("PUT", f"?bytes={limit}")
        self._request_no_content(method, f"{_bucket_path(bucket)}/size-limit{query}")

    def locks(self) -> Iterator[dict[str, Any]]:
        """Yield the locks that have a holder or waiters, from ``/v1/locks``."""
        return self._list("locks")

    def _list(self, resource: str) -> Iterator[dict[str, Any]]:
        """Yield the items on all pages of ``/v1/{resource}``, which are ordered by name."""
        query = ""
        while True:
            page = self._get_json(f"/v1/{resource}{query}", resource, "more")
            yield from page[resource]
            if not page["more"]:
                return
            query = f"?{urlencode({'after': decode_bytes_field(page[resource][-1], 'name')}, quote_via=quote)}"

    def free_lock(self, name: str, fence: int | None = None) -> bool:
        """Force-release the lock *name*, or its lock or permit with the token *fence*. Return whether it was held."""
        target = f"/v1/locks/{quote(name, safe='')}"
        if fence is None:
            response = self._request("GET", target)
            if response.status == http.HTTPStatus.NOT_FOUND:
                return False
            fence = self._parse_json(response, "fence")["fence"]
        return fence is not None and self._request_no_content("DELETE", f"{target}?fence={fence}")

    def queues(self) -> Iterator[dict[str, Any]]:
        """Yield the name and counts of each work queue, from ``/v1/queues``."""
        return self._list("queues")

    def queue(self, name: str) -> dict[str, Any] | None:
        """Return the counts of the queue *name*, or None if there is no such queue."""
        return self._request_json("GET", _queue_path(name), "ready", "dead")

    def job(self, queue: str, id: int) -> dict[str, Any] | None:
        """Return the job *id*, or None if *queue* does not hold it."""
        return self._request_json("GET", f"{_queue_path(queue)}/jobs/{id}", "id", "state")

    def dead_jobs(self, queue: str, after: int | None, *, value_bytes: int | None = None) -> Iterator[dict[str, Any]]:
        """Yield the dead jobs of *queue* whose ids are above *after*, with at most *value_bytes* of each value."""
        while True:
            query = urlencode({name: n for name, n in (("after", after), ("value_bytes", value_bytes)) if n})
            page = self._request_json("GET", f"{_queue_path(queue)}/dead?{query}", "jobs", "more")
            if page is not None:
                yield from page["jobs"]
            if page is None or not page["more"]:
                return
            after = page["jobs"][-1]["id"]

    def retry_job(self, queue: str, id: int) -> bool:
        """Make the job *id* ready again, and return whether it was a dead job of *queue*."""
        return self._request_no_content("PUT", f"{_queue_path(queue)}/jobs/{id}/retry")

    def delete_job(self, queue: str, id: int) -> bool:
        """Delete the job *id*, and return whether *queue* held it."""
        return self._request_no_content("DELETE", f"{_queue_path(queue)}/jobs/{id}")

    def retry_dead_jobs(self, queue: str) -> Iterator[int]:
        """Make all dead jobs of *queue* ready again, in batches. Yield the number of jobs in each batch."""
        return self._change_in_batches("PUT", f"{_queue_path(queue)}/dead/retry", "retried")

    def delete_dead_jobs(self, queue: str) -> Iterator[int]:
        """Delete all dead jobs of *queue*, in batches. Yield the number of jobs in each batch."""
        return self._change_in_batches("DELETE", f"{_queue_path(queue)}/dead", "deleted")

    def _change_in_batches(self, method: str, target: str, field: str) -> Iterator[int]:
        query = ""
        while (result := self._request_json(method, target + query, field, "after")) is not None:
            yield result[field]
            if result["after"] is None:
                return
            query = f"?after={result['after']}"

    def purge_queue(self, queue: str) -> int:
        """Delete *queue* with all its jobs, and return their number."""
        result = self._request_json("DELETE", _queue_path(queue), "deleted")
        return 0 if result is None else int(result["deleted"])

    def run_counts(self, *, limit: int | None = None) -> list[dict[str, Any]]:
        """Return the numbers of task runs in each bucket, from ``/v1/tasks``."""
        return list(self._get_json(f"/v1/tasks?limit={limit}" if limit else "/v1/tasks", "buckets")["buckets"])

    def runs(
        self,
        bucket: str,
        statuses: Iterable[str],
        task: str | None,
        *,
        key: str | None = None,
        limit_name: str | None = None,
        limit_key: str | None = None,
        overdue: bool = False,
        group: bool = False,
        page_runs: int = PAGE_KEYS,
    ) -> Iterator[dict[str, Any]]:
        """Yield the runs in *bucket*, the newest first. Without *statuses*, runs of any status match."""
        query: dict[str, object] = {"limit": min(page_runs, PAGE_KEYS), "overdue": str(overdue).lower()}
        if status := ",".join(statuses):
            query["status"] = status
        query |= _filters(task=task, key=key, limit_name=limit_name, limit_key=limit_key)
        if group:
            query["group"] = "true"
        while True:
            page = self._get_json(f"{_bucket_path(bucket)}/runs?{urlencode(query, quote_via=quote)}", "runs", "cursor")
            yield from page["runs"]
            if page["cursor"] is None:
                return
            query["cursor"] = page["cursor"]

    def run(self, bucket: str, id: str) -> dict[str, Any] | None:
        """Return the run *id* with its steps and tracebacks, or None if *bucket* does not hold it."""
        return self._request_json("GET", f"{_bucket_path(bucket)}/runs/{quote(encode_argument(id), safe='')}", "steps")

    def change_runs(self, bucket: str, action: str, ids: Iterable[str], **flags: bool) -> list[str]:
        """Retry, cancel or delete up to 50 runs, as *action* says, and return the ids of those that have changed."""
        query = f"ids={','.join(ids)}" + "".join(f"&{name}=true" for name, is_set in flags.items() if is_set)
        response = self._request("PUT", f"{_bucket_path(bucket)}/runs/{action}?{query}")
        return list(self._parse_json(response, "ids")["ids"])

    def send_event(self, bucket: str, id: str, name: str, value: bytes) -> bool | None:
        """Send a run an event with a JSON *value*. Return whether the run has saved it, or None if there is no run."""
        query = urlencode({"name": encode_argument(name)}, quote_via=quote)
        response = self._request("PUT", f"{_bucket_path(bucket)}/runs/{id}/events?{query}", value)
        return (
            None if response.status == http.HTTPStatus.NOT_FOUND else bool(self._parse_json(response, "sent")["sent"])
        )

    def workers(self, bucket: str) -> dict[str, Any]:
        """Return the ``workers`` of the tasks in *bucket*, and the queues that are ``unserved`` or ``paused``."""
        return self._get_json(f"{_bucket_path(bucket)}/workers", "workers", "unserved", "paused")

    def schedules(self, bucket: str) -> list[dict[str, Any]]:
        """Return the schedules of the tasks in *bucket*."""
        return list(self._get_json(f"{_bucket_path(bucket)}/schedules", "schedules")["schedules"])

    def task_limits(self, bucket: str, name: str | None, key: str | None) -> list[dict[str, Any]]:
        """Return the limits of the tasks in *bucket*, with their holders. *name* and *key* select among them."""
        query = urlencode(_filters(limit_name=name, limit_key=key), quote_via=quote)
        return list(self._get_json(f"{_bucket_path(bucket)}/task-limits?{query}", "limits")["limits"])

    def members(self) -> list[dict[str, Any]]:
        """Return the cluster's members, from ``/v1/members``."""
        members: list[dict[str, Any]] = self._get_json("/v1/members", "members")["members"]
        return members

    def add_member(self, address: Address, *, learner: bool = False) -> str:
        """Add the node with the peer address *address* to the cluster, and return its name."""
        query = urlencode({"address": str(address), "learner": "true" if learner else "false"})
        return str(self._parse_json(self._request("PUT", f"/v1/members?{query}"), "name")["name"])

    def remove_member(self, name: str, *, replacement: str | None = None) -> None:
        """Remove the member *name*. If *replacement* is given, the member with that name becomes a voter instead."""
        query = "" if replacement is None else f"?{urlencode({'by': replacement})}"
        self._request_no_content("DELETE", f"/v1/members/{quote(name, safe='')}{query}")

    def promote_member(self, name: str) -> None:
        """Promote a learner to a voter once it has caught up."""
        self._request_no_content("PUT", f"/v1/members/{quote(name, safe='')}/vote")

    def transfer_leadership(self, to: str | None = None) -> None:
        """Transfer leadership to the member *to* (default: the most up-to-date member)."""
        self._request_no_content("PUT", "/v1/leader" if to is None else f"/v1/leader?{urlencode({'to': to})}")

    def verify(self, timeout_s: int) -> dict[str, Any]:
        """Compare the whole states of all members, and return the results that arrive within *timeout_s*."""
        patient = attrs.evolve(self, timeout=self.timeout + timeout_s)
        return self._parse_json(patient._request("PUT", f"/v1/verification?timeout={timeout_s}"), "index", "members")

    def compact(self, name: str, timeout_s: int) -> dict[str, Any]:
        """Have the member *name* compact its files, and return their ``bytes_before`` and ``bytes_after``."""
        patient = attrs.evolve(self, timeout=self.timeout + timeout_s)
        target = f"/v1/members/{quote(name, safe='')}/compaction?timeout={timeout_s}"
        return self._parse_json(patient._request("PUT", target), "bytes_before", "bytes_after")

    def _get_json(self, target: str, *fields: str) -> dict[str, Any]:
        """Request the URL path *target*, and return the JSON object in the response, which must contain *fields*."""
        return self._parse_json(self._request("GET", target), *fields)

    def _request_json(self, method: str, target: str, *fields: str) -> dict[str, Any] | None:
        """Like ``_get_json`` for any *method*, but return None for a "not found" reply."""
        response = self._request(method, target)
        return None if response.status == http.HTTPStatus.NOT_FOUND else self._parse_json(response, *fields)

    def _request_no_content(self, method: str, target: str) -> bool:
        """Send a request whose response has no body. Return True on success, or False for a "not found" reply."""
        status = self._request(method, target).status
        if status == http.HTTPStatus.OK:
            raise self._protocol_error()
        return status == http.HTTPStatus.NO_CONTENT

    def _parse_json(self, response: Response, *fields: str) -> dict[str, Any]:
        try:
            document = json.loads(response.body)
        except ValueError:
            document = None
        if not isinstance(document, dict) or not all(field in document for field in fields):
            raise self._protocol_error()
        return document

    def _parse_revision(self, response: Response) -> int:
        """Return the revision from the response header that the agent sends with every value and every write result."""
        revision = response.headers["X-Huton-Mod-Revision"]
        if revision is None:
            raise self._protocol_error()
        return int(revision)

    def _protocol_error(self, reason: str = "unexpected response") -> Unreachable:
        return Unreachable(f"the server at {self.target} is not a huton agent: {reason}")

    def _request(self, method: str, target: str, body: bytes | None = None) -> Response:
        """Send a request, with retries, and return the response, which is either a success or a "not found" reply."""
        if method != "GET" and not READING_TARGETS.fullmatch(target):
            self.check_writable()
        deadline = time.monotonic() + self.retry_timeout
        while True:
            try:
                return self._request_once(method, target, body)
            except NoLeader, Overloaded:
                if time.monotonic() + RETRY_DELAY_S > deadline:
                    raise
            time.sleep(RETRY_DELAY_S)

    def _request_once(self, method: str, target: str, body: bytes | None) -> Response:
        with self._open_response(method, target, body) as stream:
            response = _read_response(stream)
        return self._raise_for_status(response)

    @contextmanager
    def _open_response(
        self, method: str, target: str, body: bytes | None, *, read_timeout: float | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Send a request and yield the response, whose body the caller reads inside the block.

        Args:
            read_timeout: replaces ``timeout`` while the body is read.
        """
        connection = self._connect()
        send_error: OSError | None = None
        try:
            try:
                connection.request(method, target, body, self._headers())
            except OSError as error:
                # The server may reject a request and close before it is fully sent. Its response says why.
                send_error = error
            try:
                sock = connection.sock
                with connection.getresponse() as response:
                    if read_timeout is not None and not response.isclosed():
                        sock.settimeout(read_timeout)
                    yield response
            except (OSError, http.client.HTTPException) as error:
                if isinstance(error, http.client.BadStatusLine) and not isinstance(error, ConnectionError):
                    raise self._protocol_error("it does not speak HTTP; is this the Redis or peer port?") from error
                if send_error is not None:
                    # The agent does not execute an incomplete request.
                    raise NotSent(f"could not send the whole request to {self.target}: {send_error}") from send_error
                message = f"lost the response from {self.target}: {type(error).__name__}: {error}"
                if isinstance(error, ConnectionResetError):
                    message += self._hang_up_hint()
                raise (Unreachable(message) if method == "GET" else OutcomeUnknown(message)) from error
        finally:
            connection.close()

    def _raise_for_status(self, response: Response) -> Response:
        """Return *response* if it is a success or "not found". Otherwise raise the error that it reports."""
        if response.status in (http.HTTPStatus.OK, http.HTTPStatus.NO_CONTENT):
            return response
        try:
            problem = json.loads(response.body)
            code, message = str(problem["error"]), escape_controls(str(problem["message"]))
        except ValueError, TypeError, LookupError:
            raise self._protocol_error(f"status {response.status}") from None
        if code == "not-found":
            return response
        if response.status == http.HTTPStatus.UNAUTHORIZED:
            message += ". This command sends the token in --token-file"
        if 400 <= response.status < 500 and code not in _ERROR_TYPES:
            raise InvalidRequest(message)
        raise _ERROR_TYPES.get(code, RequestError)(message)


@attrs.frozen
class HttpClient(NodeClient):
    """A client for the agent at one address.

    Attributes:
        address: the agent's HTTP address.
        tls: the TLS context, or None for plain HTTP. The agent's certificate must match the host in *address*.
        token: the bearer token, if the agent requires one.
        insecure: allow sending the token to another machine without *tls*.

    Raises:
        ConfigError: the token would be sent unencrypted to another machine, and *insecure* is not set.
    """

    address: Address
    tls: ssl.SSLContext | None = None
    token: str | None = None
    insecure: bool = False

    def __attrs_post_init__(self) -> None:
        if self.token is not None and self.tls is None and not self.insecure and not _is_local(self.address):
            raise ConfigError(
                f"refusing to send the token unencrypted to {self.address}: pass --client-key-file or --tls-ca, "
                "or --insecure on a trusted network"
            )

    @property
    def target(self) -> str:
        return str(self.address)

    def _headers(self) -> dict[str, bytes]:
        return {} if self.token is None else {"Authorization": f"Bearer {self.token}".encode()}

    def _hang_up_hint(self) -> str:
        if isinstance(self.tls, KeyContext):
            return "; is this the peer port of a member that has the cluster key that issued the first client key?"
        return "; if the agent uses TLS, pass --tls-ca or --client-key-file" if self.tls is None else ""

    def _connect(self) -> http.client.HTTPConnection:
        # Certificates never list a wildcard address such as 0.0.0.0. Connect to loopback instead, so that users can
        # pass the agent's listen address.
        host, port = _LOOPBACK.get(self.address.host, self.address.host), self.address.port
        if self.tls is None:
            connection = http.client.HTTPConnection(host, port, timeout=self.timeout)
        else:
            connection = http.client.HTTPSConnection(host, port, timeout=self.timeout, context=self.tls)
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            reason = explain_key_failure(self.tls, error) or error.strerror or str(error)
            if isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ConnectionResetError):
                reason += self._hang_up_hint()
            raise NotSent(f"cannot connect to {self.address}: {reason}") from error
        return connection


_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  # nothing is bound here


def _is_local(address: Address) -> bool:
    """Return whether *address* is on this machine: a loopback address, or a wildcard such as 0.0.0.0."""
    if address.is_loopback:
        return True
    try:
        return ipaddress.ip_address(address.host).is_unspecified
    except ValueError:
        return False


def _filters(**values: str | None) -> dict[str, bytes]:
    return {name: encode_argument(value) for name, value in values.items() if value is not None}


def _bucket_path(bucket: str) -> str:
    # A shell argument may not be valid UTF-8; this restores its original bytes.
    return f"/v1/buckets/{quote(encode_argument(bucket), safe='')}"


def _queue_path(queue: str) -> str:
    return f"/v1/queues/{quote(encode_argument(queue), safe='')}"


def _keys_path(bucket: str, key: bytes | None = None) -> str:
    keys = f"{_bucket_path(bucket)}/keys"
    return keys if key is None else f"{keys}/{quote(key, safe='')}"


def decode_bytes_field(entry: Mapping[str, str], name: str) -> bytes:
    """Return the bytes of the JSON field *name*, which is either UTF-8 text or base64 under ``NAME_base64``."""
    text = entry.get(name)
    return base64.b64decode(entry[f"{name}_base64"]) if text is None else text.encode()
