"""Entry point of kube-controller-manager."""

import sys

from control_plane import GIT_VERSION
from control_plane.controller_manager.app import main_loop, validate
from control_plane.controller_manager.options import FLAG_SET


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    raise SystemExit(main_loop(FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, validate)))


if __name__ == "__main__":
    main()
