"""Search for a history in which a shared directory breaks a promise, and shrink it."""

import sys
from functools import partial

from tests.guarantees.histories import main
from tests.guarantees.shared_directory import model

if __name__ == "__main__":
    sys.exit(main(model, partial(model.check_history, is_verbose=True), __doc__))
