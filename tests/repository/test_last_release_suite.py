"""The check ``last-release`` leaves out a test of a public behavior only for a break that the changelog lists."""

from __future__ import annotations

import re

from tests.compatibility.released.suite import SELECTION
from tests.support.releases import ROOT


def test_each_exclusion_has_one_kind_of_reason() -> None:
    for exclusion in SELECTION["exclude"]:
        assert exclusion.keys() in ({"tests", "internals"}, {"tests", "upgrade_step"}), exclusion
        assert all(exclusion.values()), exclusion


def test_the_changelog_has_each_upgrade_step_under_its_newest_version() -> None:
    newest = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
    section = newest.partition("### Upgrade steps\n")[2].partition("\n### ")[0]
    steps = re.findall(r"\*\*(.+?)\*\*", " ".join(section.split()))
    named = [each["upgrade_step"] for each in SELECTION["exclude"] if "upgrade_step" in each]

    assert [words for words in named if not any(step.startswith(words) for step in steps)] == []
