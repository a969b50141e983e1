"""Share live settings between processes: type "colour red" in one terminal, and all of them print it.

python examples/watched_settings.py a 127.0.0.1:7420 127.0.0.1:7420
python examples/watched_settings.py b 127.0.0.1:7430 127.0.0.1:7420
python examples/watched_settings.py c 127.0.0.1:7440 127.0.0.1:7420
"""

import sys
import threading

import huton


def write(settings: huton.sync.Bucket) -> None:
    for line in sys.stdin:
        name, _, value = line.strip().partition(" ")
        settings.set(name, value.encode())


name, address, peer = sys.argv[1:]
with huton.sync.open(
    f"data/{name}", name=name, bind=address, autopilot=True, expect=3, peers=peer, shared=False
) as node:
    bucket = node.bucket("settings")
    threading.Thread(target=write, args=(bucket,), daemon=True).start()
    current: dict[bytes, bytes] = {}
    with bucket.watch() as changes:
        for batch in changes:
            batch.update(current)
            if batch.changes:
                print({name.decode(): value.decode() for name, value in current.items()}, flush=True)
