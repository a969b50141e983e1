"""The counted B+tree agrees with a list, keeps its invariants, and leaks no record."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from random import Random

import pytest

from huton.core.kv import expiry
from huton.core.kv.redis.call_context import CallContext, CallEnvironment
from huton.core.kv.scratch import ScratchState
from huton.core.kv.trees import tree as tree_module
from huton.core.kv.trees.audit import audit_collections
from huton.core.kv.trees.collection import HASH, LIST, SORTED_SET, CollectionType
from huton.core.kv.trees.pages import INLINE_BYTES_MAX
from huton.core.kv.trees.scored import ScoredTree
from huton.core.kv.trees.tree import Tree
from huton.core.kv.work import WorkMeter
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import ApplyContext
from tests.core.kv.call_harness import BUCKET, CallHarness

Entries = list[tuple[bytes, bytes]]


def run(world: CallHarness, type: CollectionType, change: Callable[[Tree], object]) -> int:
    """Run *change* as one command on the tree at the key "t", and return the units of work."""
    world.index += 1
    state, meter = world.state.begin(), WorkMeter(1 << 60)
    environment = CallEnvironment(ApplyContext(world.index, 0, version=DATA_VERSION), meter, 0, 0, 1 << 20)
    call = CallContext(environment, ScratchState(state, meter), BUCKET)
    change(call.open(b"t", type))
    call.save()
    call.state.write_to(state)
    state.commit()
    return meter.spent


def draw_bytes(random: Random) -> bytes:
    """Return one of a few hundred strings. Many are around the inline limit, and differ only after it."""
    padding = random.choice([0, 0, 0, INLINE_BYTES_MAX - 9, INLINE_BYTES_MAX - 1, INLINE_BYTES_MAX, 600])
    return b"\xff" * padding + bytes(random.choices(b"\0a\xff", k=random.randrange(5)))


def change_list(random: Random, tree: Tree, model: Entries) -> None:
    index, value = random.choice([0, len(model), random.randint(0, len(model))]), draw_bytes(random)
    if index < len(model) and random.random() < 0.2:
        tree.set_value(index, value)
        model[index] = b"", value
    else:
        tree.insert(index, b"", value)
        model.insert(index, (b"", value))


def change_hash(random: Random, tree: Tree, model: Entries) -> None:
    key, value, old = draw_bytes(random), draw_bytes(random), dict(model)
    assert (tree.get(key), key in tree) == (old.get(key), key in old)
    assert tree.rank(key) == bisect_left(model, (key, b""))
    if random.random() < 0.2:
        assert tree.remove(key) == (old.pop(key, None) is not None)
    else:
        assert tree.put(key, value) == (key not in old)
        old[key] = value
    model[:] = sorted(old.items())


def change_scores(random: Random, tree: ScoredTree, model: Entries) -> None:
    member, score = draw_bytes(random), bytes([random.randrange(3)]) * 8
    scores = {key[8:]: key[:8] for key, _ in model}
    assert tree.score(member) == scores.get(member)
    tree.set_score(member, score, scores.get(member))
    scores[member] = score
    model[:] = sorted((score + member, b"") for member, score in scores.items())
    if random.random() < 0.05:
        position, found = b"", []
        while position is not None:
            position, pairs = tree.scan_members(position, 7)
            found += pairs
        assert sorted(found) == sorted(scores.items())


@pytest.mark.slow
@pytest.mark.parametrize("page_entries", [3, 4, 9])
@pytest.mark.parametrize(("type", "change"), [(LIST, change_list), (HASH, change_hash), (SORTED_SET, change_scores)])
def test_random_changes_follow_the_model(
    type: CollectionType, change: Callable, page_entries: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sweeps are rare and small, so changes often meet detached pages and an outdated member index."""
    monkeypatch.setattr(tree_module, "PAGE_ENTRIES_MAX", page_entries)
    monkeypatch.setattr(tree_module, "REMOVED_AT_ONCE_MAX", 6)
    monkeypatch.setattr(expiry, "SWEEP_KEYS_MAX", 5)
    random, world, model = Random(page_entries), CallHarness(), []

    def step(tree: Tree) -> None:
        for _ in range(random.randrange(20)):
            change(random, tree, model)
        for _ in range(min(len(model), random.choice([0, 1, 2, 20]))):
            index = random.choice([0, len(model) - 1, random.randrange(len(model))])
            assert tree.at(index) == model[index]
            assert tree.pop(index) == model.pop(index)
        start, stop = sorted(random.randint(0, len(model) + 2) for _ in range(2))
        assert list(tree.items(start, stop, reverse=True)) == model[start:stop][::-1]
        if random.random() < 0.15:
            start, stop = random.choice([(start, stop), (start, stop), (0, stop), (0, len(model))])
            assert tree.remove_range(start, stop) == len(model[start:stop])
            del model[start:stop]
        assert (list(tree.items()), len(tree)) == (model, len(model))
        assert tree.size == sum(len(key) + len(value) for key, value in model)

    for number in range(120):
        run(world, type, step)
        if random.random() < 0.3:
            world.sweep(1)
        if number % 4 == 0:
            assert audit_collections(world.state) == []
        if random.random() < 0.02:
            world.call("DEL", "t")
            model.clear()
    world.call("DEL", "t")
    world.sweep()
    assert world.collection_records() == []


@pytest.mark.slow
def test_work_is_logarithmic() -> None:
    """Twenty times the elements cost at most three times the work, even for removing nearly all of them."""
    costs = []
    for length in (1_000, 20_000):
        world = CallHarness()
        run(world, LIST, lambda tree, length=length: [tree.insert(index, b"", b"x") for index in range(length)])
        changes = [
            lambda tree: tree.at(len(tree) // 2),
            lambda tree: tree.insert(len(tree) // 2, b"", b"y"),
            lambda tree: tree.pop(0),
            lambda tree: tree.remove_range(5, len(tree) - 5),
        ]
        costs.append([run(world, LIST, change) for change in changes])
    assert all(large <= 3 * small for small, large in zip(*costs, strict=True))


def test_pages_merge_as_a_tree_shrinks() -> None:
    """Removing all but every 32nd element must not leave one page for each element."""
    world = CallHarness()
    run(world, LIST, lambda tree: [tree.insert(index, b"", b"x") for index in range(3_200)])
    run(world, LIST, lambda tree: [tree.pop(index) for index in range(3_199, 0, -1) if index % 32])
    assert len(world.collection_records()) <= 10


@pytest.mark.parametrize(("damage", "problem"), [("delete", "is missing"), ("add", "is leaked")])
def test_the_audit_finds_damage(damage: str, problem: str) -> None:
    """The other tests rely on the audit."""
    world = CallHarness()
    world.fill("h", 200)
    state, key = world.state.begin(), world.collection_records()[0]
    state.delete(key) if damage == "delete" else state.put(key + b"x", b"")
    state.commit()
    [found] = audit_collections(world.state)
    assert found.endswith(problem)
