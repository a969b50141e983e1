"""Run a nightly job once, on any one of three machines.

python examples/nightly.py a 127.0.0.1:7420 &
python examples/nightly.py b 127.0.0.1:7430 &
python examples/nightly.py c 127.0.0.1:7440
"""

import sys
import time

import huton


def report(night: str) -> None:
    print(f"the report of {night}", flush=True)


name, bind = sys.argv[1:]
with huton.sync.open(
    f"data/{name}", name=name, bind=bind, autopilot=True, expect=3, peers="127.0.0.1:7420", shared=False
) as node:
    done = node.bucket("reports")
    while True:
        night = time.strftime("%Y-%m-%d")
        with node.lock("report", ttl=30) as lock:
            # Later holders skip the report, unless the first one crashed before recording it.
            if done.get(night) is None:
                report(night)
                done.set(night, node.name.encode(), ttl=7 * 86_400, holding=lock)
        time.sleep(60)
