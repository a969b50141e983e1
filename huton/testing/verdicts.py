"""The errors that fail a test whose runs have passed, because it may have missed a bug.

They are warning classes, so that a project can name them in its warning filters.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from typing import Final

from huton._util.public import public
from huton.errors import InvalidRequest


@public("huton.testing")
class FailedAssertionWarning(UserWarning):
    """Something failed, although the test went on to pass. huton raises this warning, unless the test allows it.

    An assertion failed in a job or task, but a retry succeeded; a server of the test caught its own assertion; or the
    test passed with all its faults, but failed without them.
    """


@public("huton.testing")
class IneffectiveFaultsWarning(UserWarning):
    """A search passed, but no fault reached its programs. huton raises this warning, unless the test allows it.

    It applies only to a test that starts programs, and not to listed seeds or ``HUTON_SEED``. If the programs make any
    call, the search must have at least 50 runs, and enough to aim each kind of fault at each line. Without the argument
    *faults*, programs that return without making a call pass too.
    """


@public("huton.testing")
class NotSimulatedWarning(UserWarning):
    """A real process would have behaved differently. huton raises this warning, unless the test allows it.

    A program caught ``NotSimulated``, a worker retried after it, a library used a real connection, a signal went to the
    test runner, or the test stopped waiting for a program's threads.
    """


VERDICTS: Final = (FailedAssertionWarning, IneffectiveFaultsWarning, NotSimulatedWarning)

Allowed = type[UserWarning] | Iterable[type[UserWarning]]
"""The type of the option ``allow``: one of ``VERDICTS``, or several."""


def parse_allowed(allow: Allowed) -> tuple[type[UserWarning], ...]:
    """Return the classes in *allow*, or raise ``InvalidRequest`` if one of them is not in ``VERDICTS``."""
    classes = tuple(allow) if isinstance(allow, Iterable) else (allow,)
    if not all(each in VERDICTS for each in classes):
        names = ", ".join(each.__name__ for each in VERDICTS)
        raise InvalidRequest(f"allow: expected one or more of the classes {names}, got {allow!r}")
    return classes


def is_enforced(verdict: UserWarning, allowed: Iterable[type[UserWarning]]) -> bool:
    """Return whether *verdict* must fail the test. If so, add a note on how to allow it.

    A warning filter counts only if it names the class or the message, and may then show the warning instead. A general
    filter, such as ``-W ignore``, must not make a failed test pass.
    """
    category, text = type(verdict), str(verdict)
    if category in allowed:
        return False
    actions = [
        action
        for action, pattern, named, _, _ in warnings.filters
        if issubclass(category, named)
        and (pattern is None or pattern.match(text))
        and (named is category or not (pattern is None or pattern.match("")))
    ]
    if actions and actions[0] != "error":
        if actions[0] != "ignore":
            warnings.showwarning(verdict, category, "<huton.testing>", 0)
        return False
    name = f"huton.testing.{category.__name__}"
    verdict.add_note(f"If the test expects this, pass allow={name}.")
    if category is not IneffectiveFaultsWarning:  # Only a search raises that one.
        verdict.add_note("On a ClusterMachine, set allow as a class attribute.")
        verdict.add_note(f'For a fixture, mark the test with @pytest.mark.filterwarnings("ignore::{name}").')
    return True
