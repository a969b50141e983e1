"""Record what the last release stores under a prefix through restarts and a rollback. This needs SeaweedFS.

    python -m tests.compatibility.released.record_prefix tests/compatibility/released/prefixes/VERSION.tgz

The sample contains:

    prefix/          the objects
    data/            the data directory of the last instance
    late/            the objects that this instance adds if it takes one more write
    expected.json    the keys after each instance, the times at which it had them, and the highest numbers issued
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.releases import released_python
from tests.support.s3 import BUCKET, KEY_ID, SECRET, open_bucket, run_s3_server

INSTANCE = """
import json, sys, time, huton

directory, source, target, key = sys.argv[1:]
settings = {"backup_log_interval": 1}
with huton.sync.open(directory, restore=source, backup_url=target, backup_interval=3, shared=False, **settings) as db:
    time.sleep(1.5)
    numbers, bucket = {}, db.bucket("keys")
    if key:
        with db.lock(key) as held:
            numbers = {"fencing token": held.fence, "job id": db.queue("jobs").put(b"")}
        numbers["revision"] = bucket.set(key, b"")
    while (db.metrics().backups.revision or -1) < numbers.get("revision", 0):
        time.sleep(0.1)
    time.sleep(2)
    state = {"keys": [each.key.decode() for each in bucket.scan()], "jobs": db.queue("jobs").counts().ready}
    print(json.dumps({**state, "numbers": numbers, "time": time.time(), "backup": db.metrics().backups.file}))
"""


def record(python: tuple[str, ...], endpoint: str, sample: Path) -> None:
    url, objects = f"s3://{BUCKET}/shop?endpoint={endpoint}", open_bucket(endpoint, "shop")
    environment = {"PATH": os.environ["PATH"], "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}

    def run(directory: str, key: str, source: str = url) -> dict:
        command = [*python, "-c", INSTANCE, sample.parent / directory, source, url, key]
        return json.loads(subprocess.check_output(command, env=environment))

    def download(folder: str) -> None:
        for name in [each["path"] for each in objects.list().collect()]:
            if not (sample / "prefix" / name).exists():
                (sample / folder / name).parent.mkdir(parents=True, exist_ok=True)
                (sample / folder / name).write_bytes(objects.get(name).bytes())

    instances = [run("1", "first"), run("2", ""), run("3", "second"), run("4", "mistake")]
    instances += [run("5", "repair", url.replace("?", f"/{instances[2]['backup']}?")), run("6", "last")]
    download("prefix")
    shutil.copytree(sample.parent / "6", sample / "data")
    run("6", "late")
    download("late")
    (sample / "expected.json").write_text(json.dumps(instances, indent=1))


def main(output: str) -> None:
    with TemporaryDirectory() as name, run_s3_server(scratch := Path(name)) as endpoint:
        record(released_python(scratch / "release"), endpoint, scratch / "sample")
        with tarfile.open(output, "w:gz") as sample:
            sample.add(scratch / "sample", ".")


if __name__ == "__main__":
    main(*sys.argv[1:])
