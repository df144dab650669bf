"""Whether `FULL=1` asks for the long variant of each suite."""

import os

IS_FULL = os.environ.get("FULL", "") not in ("", "0")
