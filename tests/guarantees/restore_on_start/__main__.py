"""Search for a history in which restore on start breaks a promise, and shrink it."""

from __future__ import annotations

import logging
import sys

from tests.guarantees.histories import main
from tests.guarantees.restore_on_start import model
from tests.guarantees.restore_on_start.world import current_machine


def replay(setup, steps):
    def add_place(record):
        machine = current_machine.get(None)
        record.place = machine and f"{machine.world.clock.current_time():.3f} {machine.name}"
        return True

    async def take_and_list(deployment):
        try:
            await deployment.take(steps)
        finally:
            print(*deployment.world.objects(), sep="\n")

    logging.basicConfig(format="  %(place)s %(message)s", stream=sys.stdout)
    logging.root.handlers[0].addFilter(add_place)
    logging.disable(logging.NOTSET)
    logging.getLogger("huton.backup").setLevel("INFO")
    setup.run(take_and_list)


if __name__ == "__main__":
    logging.disable()
    sys.exit(main(model, replay, __doc__))
