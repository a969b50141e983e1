"""Coroutines that are resumed by callbacks, without a task."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from huton._runtime.eventloop.coroutines import CallbackFuture, gather_in_order, start_coroutine


class FakeResponder:
    """Records requests, so that the test can answer them later."""

    def __init__(self) -> None:
        self.asked: dict[str, Callable[[str | Exception], None]] = {}

    async def request(self, question: str) -> str:
        return await CallbackFuture(lambda answer: self.asked.update({question: answer}))


def test_coroutine_resumes_with_each_result() -> None:
    responder, ended = FakeResponder(), []

    async def job() -> str:
        return await responder.request("first") + await responder.request("second")

    start_coroutine(job(), ended.append)
    responder.asked["first"]("1")
    assert ended == []
    responder.asked["second"]("2")

    assert ended == ["12"]


def test_error_is_raised_at_the_await() -> None:
    responder, ended = FakeResponder(), []

    async def job() -> str:
        with pytest.raises(ValueError, match="no"):
            await responder.request("what")
        return "went on"

    start_coroutine(job(), ended.append)
    responder.asked["what"](ValueError("no"))

    assert ended == ["went on"]


def test_gathered_coroutines_start_in_order_and_finish_in_any_order() -> None:
    """They behave like nursery tasks that each start the next one."""
    responder, told = FakeResponder(), []

    async def job(number: int) -> None:
        told.append(number)
        await responder.request(str(number))
        told.append(-number)

    async def all_of_them() -> None:
        await gather_in_order([lambda number=number: job(number) for number in (1, 2, 3)])

    start_coroutine(all_of_them(), lambda _: told.append(0))
    for number in (3, 1, 2):
        responder.asked[str(number)]("")

    assert told == [1, 2, 3, -3, -1, -2, 0]
