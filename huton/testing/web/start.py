"""The entry point for ``cluster.serve``, which can be imported without httpx."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from importlib.util import find_spec
from types import ModuleType
from typing import TYPE_CHECKING, Literal

from huton.errors import InvalidRequest
from huton.sim.model.member import SimMember
from huton.testing.simulation import UserProcess

if TYPE_CHECKING:
    from huton.testing.web.load_balancer import LoadBalancer


def start_app(
    test: UserProcess,
    app: str | Callable[[], object],
    members: Sequence[SimMember],
    shared: Sequence[ModuleType],
    loop: Literal["trio", "asyncio"],
) -> LoadBalancer:
    """Start *app* on each of *members*, and return the load balancer in front of them."""
    if find_spec("httpx") is None:
        raise InvalidRequest('cluster.serve needs httpx: install it with `pip install "huton[testing]"`')
    from huton.testing.web.load_balancer import LoadBalancer

    return LoadBalancer(test, app, members, shared, loop)
