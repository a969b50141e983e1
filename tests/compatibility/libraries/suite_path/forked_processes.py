"""A pytest plugin that forks the processes of RQ's tests. A fork server needs a socket, which they may not reach."""

from __future__ import annotations

import multiprocessing

multiprocessing.set_start_method("fork")
