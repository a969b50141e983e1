"""Reserve huton's place among the ``atexit`` handlers, although the code that closes nodes is imported later.

The handlers that a program registers after ``import huton`` can then still use its nodes.
"""

from __future__ import annotations

import atexit
from collections.abc import Callable
from typing import Final

FINALIZING_MESSAGE: Final = "Python is exiting, and has stopped all threads: use an atexit handler, not a destructor"

exit_handlers: Final[list[Callable[[], None]]] = []


@atexit.register
def _run_handlers() -> None:
    for handler in exit_handlers:
        handler()
