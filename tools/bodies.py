"""Hand-written bodies for the methods of ``huton.aio`` and ``huton.sync`` that do more than delegate to trio."""

from __future__ import annotations

from typing import Final

BODIES: Final = {
    "Node.bucket": """
bucket = Bucket(self._inner.bucket(name), self._loop)
return bucket if codec is None else CodedBucket(bucket, make_coder(codec))
""",
    "Node.backup": "return iterate(pin_to_process(self._loop), self._inner.backup(local=local))",
    "Node.view": "loop = pin_to_process(self._loop)\nreturn View(loop.run_sync(self._inner.view), loop)",
    "View.bucket": "return BucketView(self._inner.bucket(name), self._loop)",
    "Node.__repr__": "return repr(self._inner)",
    "Bucket.__repr__": "return repr(self._inner)",
    "View.close": """
with suppress(Closed, WrongProcess):
    self._loop.run_sync(self._inner.close)
""",
    "Node.lock": "return Lock(self._inner.lock(name, ttl=ttl, label=label, timeout=timeout), self._loop)",
    "Node.lead": """
return leadership_terms(lambda: Lock(as_leadership_term(self._inner.lock(name, ttl=ttl, label=label)), self._loop))
""",
    "Lock.__repr__": "return repr(self._inner)",
    "Node.transaction": "return Transaction(self._inner.transaction(holding=holding), pin_to_process(self._loop))",
    "Transaction.bucket": """
bucket = TransactionBucket(self._inner.bucket(name), self._loop)
return bucket if codec is None else CodedTransactionBucket(bucket, make_coder(codec))
""",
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
    "View.__enter__": "return self",
    "View.__exit__": "self.close()\nreturn False",
}
"""The bodies that both modules share. ``ARGUMENTS`` expands to all parameters of the method."""

BODIES_BY_FLAVOUR: Final = {
    "aio": {
        "Bucket.get": """
value = self._inner._try_get(key, min_revision)
if value is DECLINED:
    return await call(self._loop, self._inner.get, key, default, min_revision=min_revision)
await checkpoint()
return default if value is None else value
""",
        "Node.transact": """
retry_policy = self._inner.tries()
while True:
    try:
        async with self.transaction(holding=holding) as transaction:
            return await call_async(function, transaction, *args)
    except Conflict as conflict:
        await call(self._loop, retry_policy.wait_before_retry, conflict)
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
        "Watch.__aenter__": "await call(self._loop, enter_block, self._inner)\nreturn self",
        "Watch.__aexit__": "self.close()\nreturn False",
        "Watch.__anext__": """
try:
    return await self.next()
except Closed:
    if not self._inner.is_finished:
        raise
    raise StopAsyncIteration from None
""",
    },
    "sync": {
        "Bucket.get": """
value = self._inner._try_get(key, min_revision)
if value is DECLINED:
    return call(self._loop, timeout, self._inner.get, key, default, min_revision=min_revision)
if timeout is not None:
    arguments.check_timeout(timeout)
return default if value is None else value
""",
        "Node.transact": """
retry_policy = self._inner.tries(timeout)
while True:
    try:
        with self.transaction(holding=holding) as transaction:
            return cast("V", call_blocking(function, transaction, *args))
    except Conflict as conflict:
        call(self._loop, None, retry_policy.wait_before_retry, conflict)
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
        "Watch.__aenter__": "call(self._loop, None, enter_block, self._inner)\nreturn self",
        "Watch.__aexit__": "self.close()\nreturn False",
        "Watch.__anext__": """
try:
    return self.next()
except Closed:
    if not self._inner.is_finished:
        raise
    raise StopIteration from None
""",
    },
}
"""The bodies that differ between ``huton.aio`` and ``huton.sync``."""
