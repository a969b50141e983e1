"""Opens huton at import time, in a module next to the applications."""

import huton

node = huton.sync.open("data")
