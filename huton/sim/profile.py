"""Profiles: TOML files in the package that define which features and faults a run may have.

Values are chosen at random: a list is a choice, ``{from, to}`` is a range, and any other value is used as it is. The
value "nodes" means the number of members.

    about = "A sentence."
    include = ["calm"]             # also use the contents of these profiles
    chance = 0.4                   # the probability that a run uses each included profile
    core = 0.5                     # the fraction of runs in which only a majority heals
    aims = 8                       # the number of combinations forced in each run; they rotate with the seed

    [options]                      # always applied; keys as in the first line of a schedule
    disk.sync = ["1ms", "3ms"]

    [features.loss]                # applied together or not at all; may have its own ``chance``
    network.loss = { to = 0.1 }

    [[faults]]                     # see ``FaultTemplate``
    do = "isolate"
    for = { to = "6s" }
"""

from __future__ import annotations

import tomllib
from functools import cache
from importlib.resources import files
from typing import Any, Final

import attrs

PROFILES_DIR: Final = files("huton.sim") / "profiles"

PROFILE_NAMES: Final = tuple(
    sorted(file.name.removesuffix(".toml") for file in PROFILES_DIR.iterdir() if file.name.endswith(".toml"))
)
"""The names of the available profiles (kinds of simulation run)."""

REAL_NODE_PROFILES: Final = ("real-node", "rollback", "direct-links")
"""The profiles whose runs have production nodes instead of a ``World``. They have their own faults and checks."""

DEFAULT_PROBABILITY: Final = 0.7
"""The default probability that a run uses a given feature (a group of options) or fault template of its profile."""


@attrs.frozen(kw_only=True)
class Feature:
    """A group of options that a run uses together or not at all.

    Attributes:
        profile: the profile that defines the feature.
        chance: the probability that a run which uses that profile has the feature.
        options: the possible values of each option, by option path.
    """

    name: str
    profile: str
    chance: float
    options: dict[tuple[str, ...], Any]


@attrs.frozen(kw_only=True)
class FaultTemplate:
    """A template from which the generator draws faults. Omitted fields use the common defaults.

    Attributes:
        name: a name that is unique across all profiles. The template's random choices are derived from it.
        profile: the profile (a TOML file that describes a kind of run) that defines the template.
        do: the kind of fault: one or more of ``kinds.FAULTS``.
        chance: the probability that a run which uses that profile has the template.
        node: the possible targets. "$any" is replaced by a random member's name.
        shape: how a partition splits the members: "around" (around the target), "anyhow" (at random), "leader" (the
            leader against the rest), "bridge" (one member can reach both sides), or "pair" (the target against one
            follower).
        amount: the severity.
        for_: the duration. A percentage is relative to the length of the fault phase.
        until: events, one of which ends the fault before its maximum duration.
        after: the delay between the trigger event and the fault.
        at: the start time of a fault that has ``times`` and no trigger. If None, the generator chooses.
        every: the repeat interval of a fault that starts at a fixed time.
        when: the possible trigger events. If empty, the generator chooses.
        first: the occurrence of the trigger event at which the fault first starts. If None, the generator chooses.
        each: the number of occurrences of the trigger event between two repetitions of the fault.
        times: the number of such faults per run. If None, the generator picks this template at random among others.
    """

    name: str
    profile: str
    do: tuple[str, ...]
    chance: float = DEFAULT_PROBABILITY
    node: Any = attrs.field(default=("$node", "$node", "$leader", "$any"))
    shape: Any = "around"
    amount: Any = 0.0
    for_: Any = "0s"
    until: tuple[str, ...] = ()
    after: Any = "0s"
    at: Any = None
    every: Any = "0s"
    when: tuple[str, ...] = ()
    first: Any = None
    each: Any = 0
    times: Any = None


@attrs.frozen(kw_only=True)
class Profile:
    """A kind of run: its options, optional features and fault templates.

    Attributes:
        about: a sentence that describes the faults in these runs.
        chance: the probability that a run uses each included profile.
        core: the fraction of runs in which the faults end for a majority of the members only.
        aims: the number of feature pairs, and also of event-triggered faults, that each run must include. The selection
            rotates with the seed, so that a campaign eventually covers all combinations.
        options: the possible values of the options that always apply, by option path.
    """

    name: str
    about: str
    chance: float = 1.0
    core: float = 0.0
    aims: int = 0
    options: dict[tuple[str, ...], Any] = attrs.Factory(dict)
    features: tuple[Feature, ...] = ()
    templates: tuple[FaultTemplate, ...] = ()


@cache
def load_profile(name: str) -> Profile:
    """Load the profile (kind of run) called *name*, merged with the profiles that it includes.

    Raises:
        ValueError: the profile does not exist, or two included profiles define different features with the same name.
    """
    if name not in PROFILE_NAMES:
        raise ValueError(f"unknown profile {name!r}: expected one of {', '.join(PROFILE_NAMES)}")
    data = tomllib.loads((PROFILES_DIR / f"{name}.toml").read_text(encoding="utf-8"))
    included = [load_profile(other) for other in data.pop("include", ())]
    options: dict[tuple[str, ...], Any] = {}
    features: dict[str, Feature] = {}
    templates: dict[str, FaultTemplate] = {}
    for other in included:
        options |= other.options
        for feature in other.features:
            if features.setdefault(feature.name, feature) != feature:
                raise ValueError(
                    f"{name}: feature {feature.name!r} of {feature.profile} conflicts with an earlier definition"
                )
        templates |= {template.name: template for template in other.templates}
    options |= _flatten_options(data.pop("options", {}))
    for feature_name, content in data.pop("features", {}).items():
        probability = content.pop("chance", DEFAULT_PROBABILITY)
        features[feature_name] = Feature(
            name=feature_name, profile=name, chance=probability, options=_flatten_options(content)
        )
    for number, content in enumerate(data.pop("faults", ())):
        template = _parse_template(name, number, content)
        templates[template.name] = template
    return Profile(
        name=name, options=options, features=tuple(features.values()), templates=tuple(templates.values()), **data
    )


def _flatten_options(table: dict[str, Any], path: tuple[str, ...] = ()) -> dict[tuple[str, ...], Any]:
    """Flatten nested TOML tables into a mapping from option path to possible values.

    A table with the key ``to`` is a range of values, and is not flattened.
    """
    found: dict[tuple[str, ...], Any] = {}
    for key, value in table.items():
        if isinstance(value, dict) and "to" not in value:
            found |= _flatten_options(value, (*path, key))
        else:
            found[*path, key] = value
    return found


def _parse_template(profile: str, number: int, content: dict[str, Any]) -> FaultTemplate:
    fields = {"for_" if key == "for" else key: value for key, value in content.items()}
    do = fields.pop("do")
    when, until = (tuple(fields.pop(key, ())) for key in ("when", "until"))
    kinds = (do,) if isinstance(do, str) else tuple(do)
    return FaultTemplate(name=f"{profile}{number}", profile=profile, do=kinds, when=when, until=until, **fields)
