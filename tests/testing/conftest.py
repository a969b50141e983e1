"""Skip ``project``, a separate sample project that nox runs; see ``nox -l``."""

import warnings

import pytest

from huton.testing import FailedAssertionWarning, NotSimulatedWarning

collect_ignore = ["project"]


@pytest.fixture(autouse=True)
def _strict_warnings() -> None:
    """The filter that turns all warnings into errors leaves some of these alone."""
    for category in (FailedAssertionWarning, NotSimulatedWarning):
        warnings.simplefilter("error", category)
