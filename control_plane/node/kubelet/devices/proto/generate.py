"""Regenerates the messages from the proto files:
``python -m control_plane.node.kubelet.devices.proto.generate``."""

import pathlib
import sys

from control_plane.node.kubelet.cri.proto import generate

if __name__ == "__main__":
    sys.exit(generate.main(pathlib.Path(__file__).parent))
