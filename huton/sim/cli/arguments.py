"""Parameter types, shared options and exit codes of the ``python -m huton.sim`` commands."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click

from huton._util.text import decode_text
from huton.sim.fault_kinds import FAULTS, TIER_BY_FAULT, split_kinds
from huton.sim.faults.generator import kinds_of
from huton.sim.options import TIERS, OptionsError, coerce_int, parse_duration
from huton.sim.profile import PROFILE_NAMES
from huton.sim.runner import REAL_NODE_PROFILES

EXIT_OK: Final = 0
EXIT_SAFETY: Final = 1
EXIT_LIVENESS: Final = 3
EXIT_NONDETERMINISM: Final = 4
EXIT_MISSED: Final = 5
EXIT_INCONCLUSIVE: Final = 6
EXIT_OUTPUT_FAILED: Final = 7
EXIT_CLUSTER_FAILED: Final = 8

EXIT_CODES: Final = {None: EXIT_OK, "safety": EXIT_SAFETY, "liveness": EXIT_LIVENESS, "inconclusive": EXIT_INCONCLUSIVE}

EPILOG: Final = """\b
Exit codes: 0 success, 1 safety violated, 2 usage error, 3 no progress after the
faults healed, 4 two runs of one seed differ, 5 a campaign missed an expected
event or a mutant survived, 6 the checker ran out of its budget, 7 the output
could not be written, 8 the Dask cluster could not run the campaign,
130 interrupted.
"""


class SimDurationType(click.ParamType):  # type: ignore[type-arg]  # ParamType is generic only in click 8.4 and later.
    """A duration: a number followed by ns, us, ms, s or m."""

    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return parse_duration(str(value))
        except OptionsError as error:
            self.fail(str(error), param, ctx)


class SeedRangeType(click.ParamType):  # type: ignore[type-arg]  # As above.
    """A seed range: N for the seeds 0 to N-1, or A..B for A to B inclusive."""

    name = "N|A..B"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> range:
        match = re.fullmatch(r"(\d+)(?:\.\.(\d+))?", str(value))
        if match is None or (match[2] is not None and int(match[2]) < int(match[1])):
            self.fail(f"expected a number or a range A..B, got {value!r}", param, ctx)
        return range(int(match[1])) if match[2] is None else range(int(match[1]), int(match[2]) + 1)


faults_option = click.option(
    "--faults",
    metavar="KINDS",
    help='Inject only these kinds of fault, such as "crash partition" or "all"; see `faults`. '
    "[default: chosen by the seed]",
)
tier_option = click.option(
    "--tier",
    type=click.Choice(TIERS),
    default="core",
    show_default=True,
    help="Simulate individual messages (core), or bytes on connections through the production peer layer (wire).",
)
nodes_option = click.option(
    "-n", "--nodes", type=click.IntRange(1, 9), default=None, help="Number of members. [default: chosen by the seed]"
)
time_option = click.option(
    "--time", "duration_ns", type=SimDurationType(), default="60s", show_default=True, help="Virtual time of one run."
)
beyond_model_option = click.option(
    "--beyond-model",
    is_flag=True,
    help="Let faults destroy more disks than the cluster tolerates, and then check only safety.",
)
keep_option = click.option(
    "--keep",
    type=click.Path(file_okay=False, path_type=Path),
    default="failures",
    show_default=True,
    help="Save the schedule of each failing run in this directory. A campaign replays these first.",
)
jobs_option = click.option("--jobs", type=click.IntRange(1), default=os.cpu_count() or 1, show_default="all cores")


def choose_kinds(text: str | None, profiles: Sequence[str], tier: str) -> tuple[str, ...] | None:
    """Return the kinds of fault in *text*, the value of ``--faults``. Each must occur in one of the *profiles*."""
    if text is None:
        return None
    if own := [name for name in profiles if name in REAL_NODE_PROFILES]:
        raise click.UsageError(f"--faults does not work with the profile {own[0]}, which chooses its own faults")
    available, kinds = [kind for name in profiles for kind in kinds_of(name, tier)], split_kinds(text)
    for kind in kinds:
        if kind == "all" or kind in available:
            continue
        if kind not in FAULTS or kind == "heal":
            raise click.UsageError(f"--faults: unknown kind {kind!r}; `python -m huton.sim faults` lists them")
        if TIER_BY_FAULT.get(kind, tier) != tier:
            raise click.UsageError(f"--faults: {kind} needs --tier {TIER_BY_FAULT[kind]}")
        profile = next(name for name in ("swarm", *reversed(PROFILE_NAMES)) if kind in kinds_of(name, tier))
        raise click.UsageError(f"--faults: {kind} needs another profile, such as --profile {profile}")
    return tuple(dict.fromkeys(available)) if "all" in kinds else kinds


def read_campaign_file(context: click.Context, argument: click.Parameter, path: Path | None) -> None:
    """Load a campaign's default options from a TOML file. Command-line options take precedence.

    Paths in the file are relative to the file.

    Raises:
        click.UsageError: the file is not valid TOML, or has an unknown option or an invalid value.
    """
    if path is None:
        return
    options = {name.lstrip("-"): param for param in context.command.params for name in param.opts}
    defaults: dict[str, Any] = {}
    try:
        definition = tomllib.loads(decode_text(path.read_bytes()))
    except ValueError as error:
        raise click.UsageError(f"{path}: {error}") from None
    definition.pop("about", None)
    for key, value in definition.items():
        option = options.get(key)
        if not isinstance(option, click.Option):
            raise click.UsageError(f"{path}: unknown campaign option {key!r}")
        value = coerce_int(value)
        expected_type = bool if option.is_flag else list if option.multiple else (int, str)
        if not isinstance(value, expected_type) or value == [] or (isinstance(value, bool) and not option.is_flag):
            raise click.UsageError(f"{path}: invalid value {value!r} for {key!r}")
        if isinstance(option.type, click.Path):
            value = os.path.normpath(path.parent / str(value))
        # Pass scalar values as strings, as the command line does.
        defaults[str(option.name)] = value if isinstance(value, bool | list) else str(value)
    context.default_map = defaults
