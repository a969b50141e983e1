"""Enqueue jobs on one open ``Docket``, as a long-running program does. The page's example opens one for each job."""

import asyncio

from docket import Docket
from tasks import URL, greet

runner = asyncio.Runner()
docket = runner.run(Docket(url=URL).__aenter__())


def add(name: object) -> None:
    runner.run(docket.add(greet)(name))
