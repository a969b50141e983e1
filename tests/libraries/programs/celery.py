"""Celery: a task queue whose workers need Lua."""

from celery import Celery
from steps import URL, begin, step

begin("celery")
app = Celery("tasks", broker=URL, backend=URL)


@app.task
def add(a: int, b: int) -> int:
    return a + b


with step("delay"):
    add.apply_async((1, 2), retry=False)
with step("worker"), app.connection() as connection:
    # A worker declares its control queue at startup, and hangs if that fails.
    app.control.mailbox.Node("worker", channel=connection.default_channel).Consumer()
