"""Write the page from the results that count for HEAD: those of its own version of huton."""

from __future__ import annotations

from tools.checks.__main__ import all_checks
from tools.checks.history import EVIDENCE, head, leads_to, package, version
from tools.checks.results import RESULTS, Results
from tools.checks.rounds import read_rounds
from tools.evidence.page import render

recorded = Results(RESULTS)
results = {name: recorded.get(name) for name in all_checks()}
revisions = {result.revision for result in results.values() if result}
packages = {commit: package(commit) for commit in revisions if leads_to(commit, head())}
current = {name: result if result and result.revision in packages else None for name, result in results.items()}
page = render(version(head()), package(head()), current, packages, read_rounds(version(head())))
EVIDENCE.write_text(page, encoding="utf-8")
