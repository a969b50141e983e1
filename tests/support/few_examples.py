"""A pytest plugin for the tests in the documentation: Hypothesis tries a few examples, and the same ones each time."""

from __future__ import annotations

from hypothesis import HealthCheck, settings

settings.register_profile("docs", max_examples=4, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("docs")
