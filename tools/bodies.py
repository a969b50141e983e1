"""Hand-written bodies for the methods of ``huton.aio`` and ``huton.sync`` that do more than delegate to trio."""

from __future__ import annotations

from typing import Final

from tools.handles import KINDS


def _bucket(name: str) -> str:
    """Return the body of a ``bucket`` method that returns the class *name* or its coded counterpart."""
    return f"""
bucket = {name}(self._inner.bucket(name), self._loop)
if codec is None and type is None and key_type is None:
    return bucket
return Coded{name}(bucket, make_coder(codec, type, key_type))
"""


def _iterators(owner: str, iterator: str, run: str) -> dict[str, str]:
    """Return the bodies of ``keys``, ``values`` and ``items``. *run* calls a function in the node's loop."""
    return {
        f"{owner}.{name}": f"""
query = page_query(self.name, ARGUMENTS, keys_only={name == "keys"})
return {iterator}(lambda page: {run}self._inner._read_page, page), query, {select})
"""
        for name, select in (("keys", "key_of"), ("values", "value_of"), ("items", "item_of"))
    }


def _next_or_stop(wait: str, stop: str) -> str:
    """Return the body of an iterator's step, which raises *stop* once the block has ended. *wait* precedes the call."""
    return f"""
try:
    return {wait}self.next()
except Closed:
    if not self._inner.is_finished:
        raise
    raise {stop} from None
"""


def _handles(owner: str, name: str, access: str) -> dict[str, str]:
    """Return the bodies of ``as_dict`` and its relatives.

    In *name*, the class of the result, ``{}`` stands for the kind of collection. In *access*, it stands for the access
    object of the trio handle.
    """
    bodies = {}
    for kind in KINDS:
        inner = f"self._inner.as_{kind.lower()}(ARGUMENTS)._access"
        bodies[f"{owner}.as_{kind.lower()}"] = f"return {name.format(kind)}({access.format(inner)}, NO_CODEC)"
    return bodies


def _queue(name: str, module: str) -> str:
    """Return the body of a ``queue`` method that returns the class *name*, whose trio class is in *module*."""
    return f"""
queue: Callable[..., {module}.{name}[Any]] = self._inner.queue
return {name}(queue(ARGUMENTS), self._loop)
"""


def _queue_methods(flavour: str) -> dict[str, str]:
    """Return the bodies of the methods of ``Queue`` and ``Job`` that differ between the two modules."""
    is_async = flavour == "aio"
    wait, block, work = (
        ("await ", "TaskJobBlock", "work_in_tasks") if is_async else ("", "ThreadJobBlock", "work_in_threads")
    )
    timeout, no_timeout = ("", "") if is_async else ("timeout, ", "None, ")
    take = "partial(self.take, timeout=arguments.check_timeout(timeout))"
    return {
        "Queue.put": f"return {wait}call(self._loop, {timeout}self._inner._put, self._inner._put_command(ARGUMENTS))",
        "Queue.put_many": f"""
return {wait}call(self._loop, {timeout}self._inner._put_many, self._inner._put_many_command(ARGUMENTS))
""",
        "Queue.take": f"""
job = {wait}call(self._loop, {no_timeout}partial(self._inner.take, timeout=timeout))
return None if job is None else Job(job, self._loop)
""",
        "Queue.jobs": f"return inner_queue.JobIterator({take})" if is_async else f"return iter({take}, None)",
        "Queue.work": f"""
worker, loop = self._inner._new_worker(ARGUMENTS, is_async={is_async}), pin_to_process(self._loop)
{wait}{work}(loop, worker, lambda job: function(Job(job, loop)))
""",
        "Queue.periodic": "return PeriodicJob(self._inner.periodic(ARGUMENTS), self._loop)",
        "PeriodicJob.__aenter__": f"{wait}call(self._loop, {no_timeout}enter_block, self._inner)\nreturn self",
        "Job.__aenter__": f"""
guard, block = current_guard(self), {block}(self._inner, self._loop)
try:
    guard.cleanup = block.abort
    block.enter()
    return self
except BaseException:
    guard.fire()
    raise
""",
        "Job.__aexit__": f"return {wait}{block}.exit_block(self._inner, error)",
    }


_GET_ITEM: Final = """
value = self.get(key)
if value is None:
    raise KeyError(key)
return value
"""

_CONTAINS: Final = """
try:
    return self.get(key) is not None
except WrongType:
    return True
"""

BODIES: Final = {
    "Node.bucket": _bucket("Bucket"),
    "Node.backup": "return iterate(pin_to_process(self._loop), self._inner.backup(local=local))",
    "Node.view": "loop = pin_to_process(self._loop)\nreturn View(loop.run_sync(self._inner.view), loop)",
    "View.bucket": _bucket("BucketView"),
    **_iterators("BucketView", "PageIterator", "self._loop.run_sync("),
    **_handles("BucketView", "{}View", "{}.through(self._loop.run_sync)"),
    **_handles("TransactionBucket", "Transaction{}", "{}.through(self._loop.run_sync)"),
    "BucketView.__iter__": "return self.keys()",
    "Bucket.memoize": """
from huton.bridge.memoize import runners
return self._inner.memoize(ARGUMENTS)._with_runners(runners(self._loop))
""",
    "Bucket.__aiter__": "return self.keys()",
    "Node.__repr__": "return repr(self._inner)",
    "Bucket.__repr__": "return repr(self._inner)",
    "View.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "Node.lock": "return Lock(self._inner.lock(name, ttl=ttl, label=label, timeout=timeout), self._loop)",
    "Node.semaphore": "return Lock(self._inner.semaphore(ARGUMENTS), self._loop)",
    "Node.lead": """
return leadership_terms(lambda: Lock(as_leadership_term(self._inner.lock(name, ttl=ttl, label=label)), self._loop))
""",
    "Lock.__repr__": "return repr(self._inner)",
    "Node.transaction": """
inner = inner_transactions.Transaction(self._inner._backend, holding, finishing=finishing)
return Transaction(inner, pin_to_process(self._loop))
""",
    "Node.queue": _queue("Queue", "inner_queue"),
    "Transaction.queue": _queue("TransactionQueue", "inner_transaction_queue"),
    "Queue.__repr__": "return repr(self._inner)",
    "Job.__repr__": "return repr(self._inner)",
    "TransactionQueue.put": "self._loop.run_sync(self._inner._add, self._inner._put_command(ARGUMENTS))",
    "TransactionQueue.put_many": "self._loop.run_sync(self._inner._add, self._inner._put_many_command(ARGUMENTS))",
    "BucketView.__reversed__": "return self.keys(reverse=True)",
    "BucketView.__getitem__": _GET_ITEM,
    "BucketView.__contains__": _CONTAINS,
    "BucketView.__len__": "return self.count()",
    "BucketView.__bool__": "return True",
    "TransactionBucket.__setitem__": "self.set(key, value)",
    "TransactionBucket.__delitem__": "if key not in self:\n    raise KeyError(key)\nself.delete(key)",
    "Transaction.bucket": _bucket("TransactionBucket"),
    "Transaction.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "Bucket.watch": """
loop = pin_to_process(self._loop)
return Watch(self._inner.watch(ARGUMENTS), loop)
""",
    "Watch.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "Watch.__aiter__": "return self",
    "Node.subscribe": """
loop = pin_to_process(self._loop)
subscribe: Callable[..., inner_subscriptions.Subscription[Any]] = self._inner.subscribe
return Subscription(subscribe(ARGUMENTS), loop)
""",
    "Transaction.publish": "self._loop.run_sync(self._inner.publish, channel, encode_message(value, codec, type))",
    "Subscription.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "Subscription.__aiter__": "return self",
    "Subscription.__aexit__": "self.close()\nreturn False",
    "PeriodicJob.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "PeriodicJob.__repr__": "return repr(self._inner)",
    "PeriodicJob.__aexit__": "self.close()\nreturn False",
    "Mirror.__repr__": "return repr(self._inner)",
    "Mirror.__getitem__": "return self._inner[key]",
    "Mirror.__iter__": "return iter(self._inner)",
    "Mirror.__len__": "return len(self._inner)",
    "Mirror._with_coder": """
mirror: Mirror[Any, Any] = self
mirror._inner._with_coder(coder)
return mirror
""",
    "Mirror.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "Mirror.__aexit__": "self.close()\nreturn False",
    "View.__enter__": "return self",
    "View.__exit__": "self.close()\nreturn False",
}
"""The bodies that both modules share. ``ARGUMENTS`` expands to all parameters of the method."""

BODIES_BY_FLAVOUR: Final = {
    "aio": {
        **_queue_methods("aio"),
        "Bucket.get": """
value = self._inner._try_get(key, min_revision)
if value is DECLINED:
    return await call(self._loop, self._inner.get, key, default, min_revision=min_revision)
await checkpoint()
return default if value is None else value
""",
        **_handles("Bucket", "Stored{}", "{}.through(partial(call, self._loop))"),
        **_iterators("Bucket", "AsyncPageIterator", "call(self._loop, "),
        "Bucket.mirror": "loop = pin_to_process(self._loop)\nreturn Mirror(self._inner.mirror(ARGUMENTS), loop)",
        "Mirror.__aenter__": "await call(self._loop, enter_block, self._inner)\nreturn self",
        "Node.transact": """
retry_policy = self._inner.tries()
try:
    while True:
        loop = pin_to_process(self._loop)
        try:
            async with Transaction(retry_policy.new_attempt(holding, finishing), loop) as transaction:
                return await call_async(function, transaction, *args)
        except Conflict as conflict:
            await call(self._loop, retry_policy.wait_before_retry, conflict)
finally:
    retry_policy.finish(self._loop.call_soon)
""",
        "Transaction.__aenter__": "await call(self._loop, enter_block, self._inner)\nreturn self",
        "Transaction.__aexit__": """
if error is None:
    await call(self._loop, self._inner.__aexit__, None, None, None)
self.close()
return False
""",
        "Lock.__aenter__": """
guard, block = current_guard(self), TaskBlock(self._inner, self._loop)
try:
    guard.cleanup = block.abort
    await block.enter()
    return self
except BaseException:
    guard.fire()
    raise
""",
        "Lock.__aexit__": "return await exit_lock_block(self._inner, error)",
        "Lock.acquire": """
acquisition = self._inner._new_acquisition(current_task(), timeout)
try:
    return await call(self._loop, self._inner._acquire, acquisition)
except BaseException:
    self._loop.call_soon(partial(self._inner._abandon, acquisition))
    raise
""",
        "Lock.release": "await call(self._loop, self._inner._release_for, current_task())",
        "Watch.next": """
consumer = inner_watch.ThreadConsumer()
try:
    batch = await call(self._loop, self._inner._next_for, consumer)
    consumer.received = True
    return batch
finally:
    consumer.finish(self._loop.call_soon)
""",
        "Node.publish": """
return await call(self._loop, self._inner.publish, channel, encode_message(value, codec, type))
""",
        "Subscription.next": """
await checkpoint()
while (message := self._inner._take()) is None:
    await call(self._loop, self._inner._wait_until_ready)
return message
""",
        "Subscription.__aenter__": "await call(self._loop, enter_block, self._inner)\nreturn self",
        "Subscription.__anext__": _next_or_stop("await ", "StopAsyncIteration"),
        "Watch.__aenter__": "await call(self._loop, enter_block, self._inner)\nreturn self",
        "Watch.__aexit__": "self.close()\nreturn False",
        "Watch.__anext__": _next_or_stop("await ", "StopAsyncIteration"),
    },
    "sync": {
        **_queue_methods("sync"),
        "Bucket.set": """
if ttl is None and only_if is None and holding is None and timeout is None:
    return set_key(self._loop, self._inner, key, value)
return call(self._loop, timeout, self._inner.set, key, value, ttl=ttl, only_if=only_if, holding=holding)
""",
        "Bucket.get": """
value = self._inner._try_get(key, min_revision)
if value is DECLINED:
    return call(self._loop, timeout, self._inner.get, key, default, min_revision=min_revision)
if timeout is not None:
    arguments.check_timeout(timeout)
return default if value is None else value
""",
        **_handles("Bucket", "Stored{}", "BlockingAccess({}, partial(call, self._loop))"),
        **_iterators("Bucket", "PageIterator", "call(self._loop, timeout, "),
        "Bucket.mirror": """
loop = pin_to_process(self._loop)
mirror = Mirror(self._inner.mirror(ARGUMENTS), loop)
close = partial(loop.call_soon, mirror._inner.close)
inner_mirror.close_when_collected(mirror, close)
try:
    call(loop, timeout, enter_block, mirror._inner)
    return mirror
except BaseException:
    close()
    raise
""",
        "Mirror.__aenter__": "return self",
        "Node.transact": """
retry_policy = self._inner.tries(timeout)
try:
    while True:
        loop = pin_to_process(self._loop)
        try:
            with Transaction(retry_policy.new_attempt(holding, finishing), loop) as transaction:
                return cast("V", call_blocking(function, transaction, *args))
        except Conflict as conflict:
            call(self._loop, None, retry_policy.wait_before_retry, conflict)
finally:
    retry_policy.finish(self._loop.call_soon)
""",
        "Transaction.__aenter__": "call(self._loop, None, enter_block, self._inner)\nreturn self",
        "Transaction.__aexit__": """
if error is None:
    call(self._loop, None, self._inner.__aexit__, None, None, None)
self.close()
return False
""",
        "Lock.__aenter__": """
guard, block = current_guard(self), ThreadBlock(self._inner, self._loop)
try:
    guard.cleanup = block.abort
    block.enter()
    return self
except BaseException:
    guard.fire()
    raise
""",
        "Lock.__aexit__": "return exit_lock_block(self._inner, error)",
        "Lock.acquire": """
acquisition = self._inner._new_acquisition(current_thread(), timeout)
try:
    return call(self._loop, None, self._inner._acquire, acquisition)
except BaseException:
    self._loop.call_soon(partial(self._inner._abandon, acquisition))
    raise
""",
        "Lock.release": "call(self._loop, timeout, self._inner._release_for, current_thread())",
        "Watch.next": """
consumer = inner_watch.ThreadConsumer()
try:
    batch = call(self._loop, timeout, self._inner._next_for, consumer)
    consumer.received = True
    return batch
finally:
    consumer.finish(self._loop.call_soon)
""",
        "Node.publish": """
return call(self._loop, timeout, self._inner.publish, channel, encode_message(value, codec, type))
""",
        "Subscription.next": """
timeouts = self._inner._remaining(arguments.check_timeout(timeout))
while (message := self._inner._take()) is None:
    call(self._loop, next(timeouts), self._inner._wait_until_ready)
return message
""",
        "Subscription.__aenter__": "call(self._loop, None, enter_block, self._inner)\nreturn self",
        "Subscription.__anext__": _next_or_stop("", "StopIteration"),
        "Watch.__aenter__": "call(self._loop, None, enter_block, self._inner)\nreturn self",
        "Watch.__aexit__": "self.close()\nreturn False",
        "Watch.__anext__": _next_or_stop("", "StopIteration"),
    },
}
"""The bodies that differ between ``huton.aio`` and ``huton.sync``."""

SYNC_OPERATORS: Final = {
    "__getitem__(self, key: Key) -> bytes": _GET_ITEM,
    "__setitem__(self, key: Key, value: bytes) -> None": "self.set(key, value)",
    "__delitem__(self, key: Key) -> None": "if not self.delete(key):\n    raise KeyError(key)",
    "__contains__(self, key: Key) -> bool": _CONTAINS,
    "__len__(self) -> int": "return self.count()",
    # Without this method, Python would derive the truth value from ``__len__``, and an empty bucket would be false.
    "__bool__(self) -> bool": "return True",
    "__reversed__(self) -> Iterator[bytes]": "return self.keys(reverse=True)",
}
"""The signatures and bodies of the operators that only ``huton.sync.Bucket`` has, because they cannot be awaited."""
