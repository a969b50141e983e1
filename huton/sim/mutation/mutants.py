"""Mutants: deliberate bugs that the simulator must catch, and how they are applied to a copy of the package.

Each mutant is a TOML file in ``tests/mutants`` of a checkout::

    about = "A vote is cast before it is on disk."
    caught_by = ["term-durable", "vote-durable"]
    source = "nodedb#161, tikv#1610"

    [[edit]]
    module = "huton.core.raft.election"
    in = "handle_request_vote"
    old = "state.send_when_durable("
    new = "state.send("

``in`` is the qualified name of a function or class, or empty for the whole module, and ``old`` must occur exactly once
in it. An edit has no line numbers and no context, so it survives changes to the code around it. The optional keys are
``tier`` (``"wire"`` for bugs in connections), ``kept_run`` (the saved run to try first), ``profile`` (the profile
of the default mix whose workload reaches the bug), ``source`` (where another project had this bug) and ``note``.
"""

from __future__ import annotations

import ast
import shutil
import tempfile
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Final, Literal

import attrs
import msgspec

from huton.sim.interrupts import raise_if_interrupted
from huton.sim.mix import ROTATIONS

PACKAGE_DIR: Final = Path(__file__).parents[2]
MUTANTS_DIR: Final = PACKAGE_DIR.parent / "tests" / "mutants"


class NoCheckout(Exception):
    """No mutant files were found: huton is not running from a source checkout, or no mutant has the requested name."""


class MutantEdit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Replace *old* with *new* inside one definition of *module*."""

    module: str
    definition: str = msgspec.field(name="in")
    old: str
    new: str

    def apply(self, source: str) -> str:
        """Return the module's *source* with this edit applied.

        Raises:
            ValueError: the definition is missing, or does not contain *old* exactly once.
        """
        lines = source.splitlines(keepends=True)
        start, end = self._span(source) if self.definition else (0, len(lines))
        body = "".join(lines[start:end])
        if (count := body.count(self.old)) != 1:
            raise ValueError(f"expected 1 occurrence in {self.module}:{self.definition}, found {count}:\n{self.old}")
        return "".join((*lines[:start], body.replace(self.old, self.new), *lines[end:]))

    def _span(self, source: str) -> tuple[int, int | None]:
        scope: list[ast.stmt] = ast.parse(source).body
        span: tuple[int, int | None] = (0, None)
        for name in self.definition.split("."):
            found = [
                node
                for node in scope
                if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)) and node.name == name
            ]
            if not found:
                raise ValueError(f"{self.module} does not define {self.definition}")
            # If a function has overloads, its last definition is the implementation.
            scope, span = found[-1].body, (found[-1].lineno - 1, found[-1].end_lineno)
        return span


class _MutantFile(msgspec.Struct, forbid_unknown_fields=True):
    about: str
    edit: tuple[MutantEdit, ...]
    caught_by: tuple[str, ...] = ()
    tier: Literal["core", "wire"] = "core"
    kept_run: str = ""
    profile: str = ""
    source: str = ""
    note: str = ""


@attrs.frozen
class Mutant:
    """One deliberate bug that the simulator must catch.

    Attributes:
        about: a sentence that describes the bug.
        checks: the checks that should catch the bug; one is enough.
        tier: the simulator tier ("core" or "wire") in which the bug has an effect.
        saved_run: the name of a saved run that triggers the bug, or "".
        profile: the profile of the default mix whose workload reaches the bug, or "".
    """

    name: str
    path: Path
    about: str
    checks: tuple[str, ...]
    edits: tuple[MutantEdit, ...]
    tier: str = "core"
    saved_run: str = ""
    profile: str = ""


def read_mutants(path: Path) -> list[Mutant]:
    """Return the mutants in *path*: a mutant's file, a file with a table for each mutant, or a directory of such files.

    Raises:
        ValueError: there is no mutant, one is invalid, two have the same name, or an edit does not match the code.
    """
    mutants = []
    for file in sorted(path.glob("*.toml")) if path.is_dir() else [path]:
        data = _read_toml(file)
        tables = {file.stem: data} if "edit" in data else data
        mutants += [_parse_mutant(name, file, table) for name, table in tables.items()]
    if not mutants or len({mutant.name for mutant in mutants}) < len(mutants):
        raise ValueError(f"{path}: expected at least one mutant, and a different name for each")
    for mutant in mutants:
        mutated_sources(mutant)
    return mutants


def find_mutants(names: Sequence[str] = (), source: Path | None = None) -> list[Mutant]:
    """Return the mutants of this checkout whose names start with one of *names*, or all if *names* is empty.

    With *source*, return those in that file or directory instead; see ``read_mutants``.

    Raises:
        NoCheckout: no mutant matches, or huton does not run from a checkout.
    """
    prefixes = tuple(names) or ("",)
    if source is not None:
        found = [mutant for mutant in read_mutants(source) if mutant.name.startswith(prefixes)]
    elif MUTANTS_DIR.is_dir():
        found = [read_mutant(path) for path in sorted(MUTANTS_DIR.glob("*.toml")) if path.stem.startswith(prefixes)]
    else:
        raise NoCheckout(f"{MUTANTS_DIR} does not exist: this command works only in a checkout of huton")
    if not found:
        raise NoCheckout(f"no mutant's name starts with {' or '.join(names)}")
    return found


def read_mutant(path: Path) -> Mutant:
    """Return the mutant in the file *path*.

    Raises:
        ValueError: the file is not a valid mutant.
    """
    return _parse_mutant(path.stem, path, _read_toml(path))


def _read_toml(path: Path) -> dict[str, object]:
    try:
        return tomllib.loads(path.read_text(encoding="utf-8"))
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ValueError(f"{path}: {error}") from error


def _parse_mutant(name: str, path: Path, table: object) -> Mutant:
    try:
        file = msgspec.convert(table, _MutantFile)
    except msgspec.ValidationError as error:
        raise ValueError(f"{path}: {error}, in the mutant {name}") from error
    if file.profile and not any(file.profile in rotation.profiles for rotation in ROTATIONS):
        raise ValueError(f"{path}: the default mix has no profile {file.profile!r}")
    return Mutant(name, path, file.about, file.caught_by, file.edit, file.tier, file.kept_run, file.profile)


def mutated_sources(mutant: Mutant) -> dict[Path, str]:
    """Return the mutated text of each file that *mutant* edits, by its path relative to the checkout.

    Raises:
        ValueError: an edit no longer matches the code.
    """
    sources: dict[Path, str] = {}
    for edit in mutant.edits:
        file = Path(*edit.module.split(".")).with_suffix(".py")
        try:
            source = sources.get(file) or (PACKAGE_DIR.parent / file).read_text(encoding="utf-8")
            sources[file] = edit.apply(source)
        except (FileNotFoundError, ValueError) as error:
            raise ValueError(f"{mutant.name}: {error}") from error
    return sources


def mutated_package(mutant: Mutant) -> AbstractContextManager[Path]:
    """Return a temporary directory that contains a copy of the package with the edits of *mutant* applied."""
    return package_copy(mutated_sources(mutant))


@contextmanager
def package_copy(sources: Mapping[Path, str]) -> Iterator[Path]:
    """Yield a temporary directory that contains a copy of the package, with *sources* in place of the real files."""
    raise_if_interrupted()  # A pool of threads may have hundreds of mutants in its queue.
    with tempfile.TemporaryDirectory(prefix="huton-mutant-") as name:
        directory = Path(name)
        # Bytecode is copied too, so only the edited files are compiled again. The extension modules of a compiled
        # wheel would hide its sources.
        extensions = shutil.ignore_patterns(*[f"*{suffix}" for suffix in EXTENSION_SUFFIXES])
        shutil.copytree(PACKAGE_DIR, directory / "huton", ignore=extensions)
        for file, source in sources.items():
            (directory / file).chmod(0o644)  # The installation may be read-only.
            (directory / file).write_text(source, encoding="utf-8")
        yield directory
