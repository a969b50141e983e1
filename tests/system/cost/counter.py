"""Count the bytecodes that all threads of a process run. Every process of a measured program starts with this module.

The count is in the file ``PID.count`` beside the module. Counting begins once the file ``start`` exists there.
"""

import mmap
import os
import sys
import threading
import time
from pathlib import Path

DIRECTORY = Path(__file__).parent


def count_later() -> None:
    path = DIRECTORY / f"{os.getpid()}.count"
    path.write_bytes(bytes(8))
    with path.open("r+b") as file:
        total = memoryview(mmap.mmap(file.fileno(), 8)).cast("Q")

    def count(code, offset) -> None:
        total[0] += 1

    def start() -> None:
        while not (DIRECTORY / "start").exists():
            time.sleep(0.05)
        # Neither counting nor a busy machine may look like a slow disk or a long command.
        if system := sys.modules.get("huton._runtime.node.system"):
            system.STALL_COOLDOWN_NS, system.STALL_NS, system.INLINE_AVERAGE_NS_MAX = 0, 1 << 60, 1 << 60
        if slices := sys.modules.get("huton._runtime.eventloop.slices"):
            slices.DIRECT_S = 1e9
        if disk := sys.modules.get(
            "huton._runtime.node.disk"
        ):  # A slow sample would also measure the free space again.
            disk.FREE_SPACE_CACHE_NS = 1 << 60
        monitoring = sys.monitoring
        monitoring.use_tool_id(monitoring.PROFILER_ID, "cost")
        monitoring.register_callback(monitoring.PROFILER_ID, monitoring.events.INSTRUCTION, count)
        monitoring.set_events(monitoring.PROFILER_ID, monitoring.events.INSTRUCTION)

    threading.Thread(target=start, daemon=True).start()


count_later()
os.register_at_fork(after_in_child=count_later)
