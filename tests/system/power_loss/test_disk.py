"""The model of a disk has the same files as the real one."""

import shutil
import subprocess
import sys
from random import Random

import pytest

from tests.system.cluster.syscalls import read_calls
from tests.system.power_loss.disk import STRACE, Disk


@pytest.mark.real_time
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
@pytest.mark.parametrize(("offset", "expected"), [(0, b"data"), (3, b"data\0")])
def test_an_allocation_can_extend_a_file_and_never_shortens_it(offset, expected, tmp_path):
    (root := tmp_path / "disk").mkdir()
    (file := root / "file").write_bytes(b"data")
    disk, trace = Disk(root), tmp_path / "trace"
    program = f"import os; os.posix_fallocate(os.open({str(file)!r}, os.O_RDWR), {offset}, 2)"

    subprocess.run([*STRACE, f"--output={trace}", sys.executable, "-IS", "-c", program], check=True)
    list(disk.replay(read_calls(trace.read_text().splitlines())))
    disk.save(tmp_path / "image", Random(0), 1)

    assert (tmp_path / "image/file").read_bytes() == file.read_bytes() == expected
