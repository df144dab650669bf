"""``python -m control_plane.apiserver``, and the entry point ``kube-apiserver``."""

import sys

from control_plane.apiserver.app import main

if __name__ == "__main__":
    sys.exit(main())
