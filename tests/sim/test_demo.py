"""The commands that a newcomer tries first: ``demo`` and ``show --seed``."""

from __future__ import annotations

import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest
from click.testing import CliRunner

from huton.sim.__main__ import main
from huton.sim.cli.demo import MUTANT
from huton.sim.mutation import mutants


@pytest.mark.slow
def test_demo_finds_shrinks_and_draws_the_bug(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """The text and the page name the guarantee that the bug breaks."""
    result = CliRunner().invoke(main, ["demo", "--to", str(tmp_path / "bug.html")])

    output = capfd.readouterr().out
    assert result.exit_code == 0
    assert "FAILED (leader-completeness)" in output
    assert " faults -> " in output
    assert "lacks committed entry" in (tmp_path / "bug.html").read_text(encoding="utf-8")


@pytest.mark.slow
def test_plant_keeps_the_copy(tmp_path: Path) -> None:
    """docs/start/simulator.md runs the other commands in such a copy."""
    result = CliRunner().invoke(main, ["demo", "--plant", str(tmp_path / "lab")])

    assert result.exit_code == 0
    for file, source in mutants.mutated_sources(MUTANT).items():
        assert (tmp_path / "lab" / file).read_text(encoding="utf-8") == source


@pytest.mark.slow
@pytest.mark.skipif(pytest.version_tuple[:2] < (8, 4), reason="pytest imports plugins before it applies pythonpath")
def test_pytest_imports_the_planted_copy(tmp_path: Path) -> None:
    """Like the command ``pytest``, ``python -P`` does not search the current directory."""
    CliRunner().invoke(main, ["demo", "--plant", str(lab := tmp_path / "lab")])
    (lab / "small").mkdir()
    (lab / "small/test_bug.py").write_text(
        "import huton, os\ndef test_copy(): assert os.path.samefile(huton.__path__[0], 'huton')\n"
    )

    subprocess.run([sys.executable, "-P", "-m", "pytest", "small/test_bug.py"], cwd=lab, check=True)


def test_demo_bug_fits_the_code() -> None:
    """Both edits still match."""
    assert len(mutants.mutated_sources(MUTANT)) == 2


def test_copy_of_a_compiled_package_has_only_sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Python would prefer an extension module to the edited file."""
    (tmp_path / "log.py").touch(0o444)
    (tmp_path / f"log{EXTENSION_SUFFIXES[0]}").touch()
    monkeypatch.setattr(mutants, "PACKAGE_DIR", tmp_path)

    with mutants.package_copy({Path("huton/log.py"): "edited"}) as copy:
        assert {file.name: file.read_text() for file in (copy / "huton").iterdir()} == {"log.py": "edited"}


@pytest.mark.slow
def test_show_draws_the_run_of_a_seed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The page equals that of the schedule which ``run`` saves with the same options."""
    monkeypatch.chdir(tmp_path)
    options = ["--seed=3", "--profile=elections", "--time=2s", "--nodes=2"]

    for command in (["run", *options, "--save=run.jsonl"], ["show", "run.jsonl"], ["show", *options]):
        assert CliRunner().invoke(main, command).exit_code == 0

    assert Path("seed-3.html").read_bytes() == Path("run.html").read_bytes()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["show"], "expected FILE or --seed"),
        (["show", __file__, "--seed=1"], "--seed does not work with FILE"),
        (["show", __file__, "-n3"], "--nodes does not work with FILE"),
        (["demo", "--to=missing/bug.html"], "the directory missing does not exist"),
        (["demo", "--plant", str(Path(__file__).parent)], "cannot create the directory"),
        (["demo", "--plant=lab", "--first=3"], "does not work with --to or --first"),
    ],
)
def test_usage_error(arguments: list[str], message: str) -> None:
    """The command fails before it simulates anything."""
    result = CliRunner().invoke(main, arguments)

    assert result.exit_code == 2
    assert message in result.output
