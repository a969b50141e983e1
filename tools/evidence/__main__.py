"""Write the page from the results that count for HEAD: those of its own version of huton."""

from __future__ import annotations

from tools.checks.__main__ import all_checks
from tools.checks.history import EVIDENCE, git, head, leads_to, version
from tools.checks.results import RESULTS, Results
from tools.evidence.page import render

recorded = Results(RESULTS)
results = {name: recorded.get(name) for name in all_checks()}
revisions = {result.revision for result in results.values() if result}
commits = sorted(
    (commit for commit in sorted(revisions) if leads_to(commit, head())),
    key=lambda commit: int(git("rev-list", "--count", commit)),
)
current = {name: result if result and result.revision in commits else None for name, result in results.items()}
EVIDENCE.write_text(render(version(head()), current, commits), encoding="utf-8")
