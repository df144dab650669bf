"""Entry point of ``python -m control_plane.dev.rehearsal DIRECTORY``."""

import sys
from pathlib import Path

from control_plane.dev.rehearsal.app import main

if __name__ == "__main__":
    main(Path(sys.argv[1]))
