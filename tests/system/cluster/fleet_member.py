"""An application instance of ``fleet.py``. It writes until SIGTERM, and prints each acknowledged key."""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import huton.sync

stops = []
signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
kind, peers, key = sys.argv[1], sys.argv[2], Path(sys.argv[3]).read_text()
options = {"shared": False} if kind == "embedded" else {}
options["cluster_id"] = os.environ.get("HUTON_CLUSTER_ID")

with huton.sync.open("data", peers=peers, expect=3, cluster_key=key, autopilot=True, **options) as db:
    os.write(1, f"ready: {db.name} has peer address {db.address}, and runs {huton.__file__}\n".encode())
    while not stops:
        with suppress(huton.NoLeader, huton.OutcomeUnknown):
            name = f"{db.name}/{time.monotonic_ns()}"
            db.bucket("load").set(name, b"x" * 100)
            os.write(1, f"acknowledged {name}\n".encode())
        time.sleep(float(sys.argv[4]))
