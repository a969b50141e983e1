"""The Grafana dashboard in ``examples/``."""

from __future__ import annotations

import json
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_the_dashboard_queries_only_metrics_that_exist() -> None:
    panels = json.loads((ROOT / "examples/grafana-dashboard.json").read_text())["panels"]
    queries = " ".join(target["expr"] for panel in panels for target in panel["targets"])
    used = {name.removesuffix("_bucket") for name in re.findall(r"huton_\w+", queries)}
    assert len(used) > 10
    assert used <= set(re.findall(r"huton_\w+", (ROOT / "docs/reference/metrics.md").read_text()))
