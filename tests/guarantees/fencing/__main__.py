"""Search for a history in which overlapping instances break a promise, and shrink it."""

import sys
from functools import partial

from tests.guarantees.fencing import model
from tests.guarantees.histories import main

if __name__ == "__main__":
    sys.exit(main(model, partial(model.check_history, is_verbose=True), __doc__))
