"""Summaries of benchmark results, as text and as SVG charts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any, Final

from benchmarks.load import Measurement

RoundResults = Mapping[str, Mapping[str, Sequence[Measurement]]]
"""The measurement of each round, by case and system."""

WIDTH: Final = 720
BAR_HEIGHT: Final = 22
LABEL_WIDTH: Final = 280
COLOURS: Final = {"huton": "#2a7f62", "etcd": "#8a8f98", "other": "#8a8f98"}

REGRESSION_PERCENT: Final = 3
"""Slowdowns below this percentage count as noise and are not reported."""


def summarize(rounds: RoundResults) -> dict[str, Any]:
    """Summarize *rounds* by benchmark case.

    For each case, the summary has each system's results per round and their median. It also has the ratio of huton's
    throughput to the other system's.
    """
    cases: dict[str, Any] = {}
    for case, systems in rounds.items():
        results: dict[str, Any] = {}
        for system, measured in systems.items():
            results[system] = {
                "per_second": round(median(measurement.per_second for measurement in measured), 1),
                "rounds": [round(measurement.per_second, 1) for measurement in measured],
                "latency_ms": {
                    name: round(median(measurement.latency_ms[name] for measurement in measured), 3)
                    for name in measured[0].latency_ms
                },
                "cpu_us": round(median(measurement.cpu_us for measurement in measured), 1),
            }
        rates = [figures["per_second"] for system, figures in results.items() if system != "huton"]
        if rates:
            results["ratio"] = round(results["huton"]["per_second"] / rates[0], 3)
        cases[case] = results
    return cases


def format_cases(cases: Mapping[str, Any]) -> list[str]:
    """Return one line per case with each system's throughput, latency and server CPU time per operation."""
    lines = []
    for case, results in cases.items():
        shown = [
            f"{system} {figures['per_second']:9,.0f}/s (p50 {figures['latency_ms']['p50']:.2f} ms, "
            f"p99 {figures['latency_ms']['p99']:.2f} ms)"
            + (f" CPU {figures['cpu_us']:,.0f} µs" if figures["cpu_us"] else "")
            for system, figures in results.items()
            if system != "ratio"
        ]
        ratio = f"  ratio {results['ratio']:.2f}" if "ratio" in results else ""
        lines.append(f"{case:<30} {'   '.join(shown)}{ratio}")
    return lines


def format_regressions(cases: Mapping[str, Any]) -> list[str]:
    """Return a line for each case in which huton is over ``REGRESSION_PERCENT`` slower than the other version.

    The line says in how many rounds huton was slower, because a slowdown in only half of the rounds may be noise.
    """
    lines = []
    for case, results in cases.items():
        percent = round(100 * (1 - results["ratio"]), 1)
        if percent > REGRESSION_PERCENT:
            pairs = list(zip(results["huton"]["rounds"], results["other"]["rounds"], strict=True))
            slower_rounds = sum(ours < theirs for ours, theirs in pairs)
            lines.append(f"{case:<28} {percent} % slower, in {slower_rounds} of {len(pairs)} rounds")
    return lines


def plot_cases(cases: Mapping[str, Any]) -> str:
    """Return an SVG bar chart of operations per second, by case and system.

    Each bar shows the median, and a tick mark shows the result of each round.
    """
    lines = ['<text x="10" y="22" fill="#555">operations per second: a bar is the median, a tick one round</text>']
    y = 38
    for case, results in cases.items():
        systems = {name: results[name] for name in COLOURS if name in results}
        longest = max(max(figures["rounds"]) for figures in systems.values())
        scale = (WIDTH - LABEL_WIDTH - 110) / longest
        lines.append(f'<text x="10" y="{y + BAR_HEIGHT}" font-weight="bold">{case}</text>')
        for name, figures in systems.items():
            # Put the label to the right of the last tick.
            length, end = figures["per_second"] * scale, max(figures["rounds"]) * scale
            lines.append(f'<text x="{LABEL_WIDTH - 10}" y="{y + BAR_HEIGHT - 6}" text-anchor="end">{name}</text>')
            lines.append(
                f'<rect x="{LABEL_WIDTH}" y="{y}" width="{length:.1f}" height="{BAR_HEIGHT - 4}" '
                f'fill="{COLOURS[name]}"/>'
                f'<text x="{LABEL_WIDTH + end + 8:.1f}" y="{y + BAR_HEIGHT - 6}">'
                f"{figures['per_second']:,.0f} / s</text>"
            )
            lines.extend(
                f'<line x1="{LABEL_WIDTH + rate * scale:.1f}" x2="{LABEL_WIDTH + rate * scale:.1f}" '
                f'y1="{y}" y2="{y + BAR_HEIGHT - 4}" stroke="#000" stroke-opacity="0.4"/>'
                for rate in figures["rounds"]
            )
            y += BAR_HEIGHT
        y += 14
    return _wrap_svg(y, lines)


def _wrap_svg(height: int, lines: Sequence[str]) -> str:
    body = "\n".join(lines)
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" '
        f'font-size="13">\n<rect width="{WIDTH}" height="{height}" fill="#fff"/>\n{body}\n</svg>\n'
    )
