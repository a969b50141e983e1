"""Pops of elements that do not decode, with other clients in between."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

import huton
import huton.testing

pytestmark = pytest.mark.slow


def run(program, **options):
    with huton.testing.open_cluster() as cluster:
        cluster.start(program, on="n1", **options).wait()


def test_a_blocking_pop_puts_back_what_arrives_and_its_loop_does_not_spin():
    async def program(node):
        raw, failures = node.bucket("b").as_deque("list"), 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(raw.extend, [b"{", b"1"])
            with trio.move_on_after(5):
                while True:
                    with pytest.raises(huton.InvalidRequest, match="the element stays"):
                        await node.bucket("b", codec="json").as_deque("list").popleft(timeout=None)
                    failures += 1

        assert 3 <= failures <= 5
        assert await raw.slice() == [b"{", b"1"]

    run(program, loop="trio")


def test_a_set_never_loses_sight_of_a_member_that_does_not_decode():
    def program(node):
        raw = node.bucket("b").as_set("set")
        raw.update([b"{", b"[", b"1"])
        revision, popped = node.bucket("b").set("mark", b""), []
        for _ in range(40):
            with suppress(huton.InvalidRequest):
                popped.append(node.bucket("b", codec="json").as_set("set").pop())

        assert popped == [1]
        assert set(raw) == {b"{", b"["}
        assert node.bucket("b").set("mark", b"") == revision + 2

    run(program)


def test_a_pop_takes_another_member_if_someone_has_taken_the_one_that_it_decoded():
    def program(node):
        raw, decoded = node.bucket("b").as_set("set"), []

        def decode(data):
            if not decoded:
                raw.remove(data)
            decoded.append(data)
            return data

        raw.update([b"a", b"b"])

        assert node.bucket("b", codec=(bytes, decode)).as_set("set").pop() == decoded[1] != decoded[0]
        assert not set(raw)

    run(program)


@pytest.mark.parametrize("kind", ["deque", "dict", "ranking"])
def test_an_element_that_is_put_back_displaces_nothing(kind):
    """The pop sees a good element, and takes a bad one. While it decodes that, another client fills its place."""

    def program(node):
        raw = node.bucket("b")
        deque, fields, ranking = raw.as_deque("deque", maxlen=1), raw.as_dict("dict"), raw.as_ranking("ranking")

        def decode(data):
            if data == b"good":
                raw.clear()
                deque.append(b"bad")
                fields.set("field", b"bad")
                ranking.set(b"bad", 1)
                return data
            deque.append(b"new")
            fields.set("field", b"new")
            ranking.set(b"bad", 2)
            raise ValueError

        deque.append(b"good")
        fields.set("field", b"good")
        ranking.set(b"good", 0)
        coded = node.bucket("b", codec=(bytes, decode))
        pops = {
            "deque": coded.as_deque("deque", maxlen=1).popleft,
            "dict": lambda: coded.as_dict("dict").pop("field"),
            "ranking": coded.as_ranking("ranking").pop_min,
        }
        with pytest.raises(huton.InvalidRequest, match="the element stays"):
            pops[kind]()

        assert list(deque) == [b"bad"] * (kind == "deque") + [b"new"]
        assert (fields["field"], ranking[b"bad"]) == (b"new", 2)

    run(program)


def test_a_consumer_that_cancels_its_pops_gets_the_elements_in_order():
    async def program(node):
        jobs, taken = node.bucket("b", codec="json").as_deque("jobs"), []
        await jobs.extend(range(20))
        for step in range(60):
            with trio.move_on_after(0.0002 * 1.5 ** (step % 12)), suppress(IndexError):
                taken.append(await jobs.popleft(timeout=1))
        with suppress(IndexError):
            while True:
                taken.append(await jobs.popleft(timeout=1))

        assert taken == list(range(20))

    run(program, loop="trio")
