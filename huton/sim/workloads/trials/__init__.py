"""Trials: random commands on a scratch state machine, at the times and sizes where a result changes."""

import huton.sim.checks  # noqa: F401  # has some of the models and imports the trials, so it must load first

__all__: list[str] = []
