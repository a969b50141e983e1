"""Which tests of the gate execute a line, and in which order a mutant of that line meets them."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

GATE: Final = "not long and not deferred and not timing"

OVERHEAD_S: Final = 0.01
"""The least cost of a test. CPU time is measured in ticks."""


@dataclass(frozen=True)
class Test:
    """A test, as it ran without a mutant."""

    id: str
    cpu_s: float
    wall_s: float
    real_time: bool
    passed: bool

    @property
    def module(self) -> str:
        return self.id.partition("::")[0]

    @property
    def timeout_s(self) -> float:
        """The time after which the test counts as hung. On the real clock, its own deadline of 120 s comes first."""
        return 150 + 5 * self.wall_s if self.real_time else 30 + 20 * self.wall_s


class Coverage:
    """The logs that ``tools.mutation.plugin`` has recorded.

    Attributes:
        excluded: the tests that failed or were skipped without a mutant.
    """

    def __init__(self, logs: Iterable[Path]) -> None:
        self.excluded: Final[list[Test]] = []
        self._tests: Final[dict[str, dict[int, list[Test]]]] = defaultdict(lambda: defaultdict(list))
        for log in logs:
            lines: set[str] = set()
            with log.open(encoding="utf-8") as file:
                for text in file:
                    if text == "start\n":
                        lines.clear()
                    elif text.startswith("{"):
                        self._add(Test(**json.loads(text)), lines)
                    else:
                        lines.add(text)

    def _add(self, test: Test, lines: Iterable[str]) -> None:
        if not test.passed:
            self.excluded.append(test)
            return
        for text in lines:
            module, _, number = text.partition(":")
            self._tests[module][int(number)].append(test)

    def tests(self, module: str, line: int) -> list[Test]:
        """Return the tests that execute *line* of *module*, the nearest first.

        The nearest test module has the name of *module*. Those in the same directory follow, and then the others, each
        by the number of its lines that they execute. The n-th test module gets 1/n of the time of the first, so that
        one expensive module cannot use up a mutant's time.
        """
        reach = Counter(name for tests in self._tests[module].values() for name in {test.module for test in tests})
        path = Path(module.replace("/_", "/").replace("huton/", "tests/", 1))
        mirror = path.with_stem(f"test_{path.stem}")
        by_module = defaultdict(list)
        for test in self._tests[module].get(line, []):
            by_module[test.module].append(test)

        def distance(name: str) -> tuple[bool, bool, int, str]:
            return Path(name) != mirror, Path(name).parent != mirror.parent, -reach[name], name

        turns = []
        for rank, name in enumerate(sorted(by_module, key=distance), 1):
            spent_s = 0.2  # For its import.
            for test in _varied(by_module[name]):
                spent_s += test.cpu_s + OVERHEAD_S
                turns.append((rank * spent_s, test))
        return [test for _, test in sorted(turns, key=lambda turn: turn[0])]


def _varied(tests: list[Test]) -> list[Test]:
    """Order cheap tests first, and the first case of each function before the second case of any."""
    cases: Counter[str] = Counter()
    turns = []
    for test in sorted(tests, key=lambda test: (test.cpu_s, test.id)):
        function = test.id.partition("[")[0]
        cases[function] += 1
        turns.append((cases[function], test))
    return [test for _, test in sorted(turns, key=lambda turn: turn[0])]
