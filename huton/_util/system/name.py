"""Which system this is, for features that Windows lacks. mypy understands only tests of ``sys.platform``."""

import sys
from typing import Final

IS_WINDOWS: Final = sys.platform == "win32"
