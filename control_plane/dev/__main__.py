"""Entry point of ``python -m control_plane.dev``."""

import sys

from control_plane.dev.app import main

if __name__ == "__main__":
    sys.exit(main())
