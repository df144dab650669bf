"""Entry point of kube-scheduler."""

import sys

from control_plane import GIT_VERSION
from control_plane.scheduler.app import main_loop
from control_plane.scheduler.config import FLAG_SET, settings_from_flags


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    raise SystemExit(main_loop(FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, settings_from_flags)))


if __name__ == "__main__":
    main()
