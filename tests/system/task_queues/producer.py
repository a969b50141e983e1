"""Enqueue numbered jobs with a how-to page's code, which is the only argument.

Each input line is ``FIRST END PAUSE``. A job's number is appended to the file ``acknowledged`` once the code has
returned. After an exception, the producer enqueues the same job again.
"""

import sys
import time
from pathlib import Path

RETRY_S = 0.2

enqueue = compile(sys.argv[1].replace('"Ada"', "number"), "<page>", "exec")

with Path("acknowledged").open("ab", buffering=0) as acknowledged:
    for line in sys.stdin:
        first, end, pause = line.split()
        for number in range(int(first), int(end)):
            while True:
                try:
                    exec(enqueue, {"number": number})
                    break
                except Exception as error:
                    print(number, repr(error))
                    time.sleep(RETRY_S)
            acknowledged.write(b"%d\n" % number)
            time.sleep(float(pause))
