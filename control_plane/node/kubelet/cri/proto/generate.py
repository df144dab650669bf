"""Regenerates the messages from the proto files: ``python -m control_plane.node.kubelet.cri.proto.generate``.

Needs protoc, which ``make .cache/protoc/bin/protoc`` installs; the result is committed.
"""

import pathlib
import subprocess
import sys


def main(directory: pathlib.Path) -> int:
    protos = sorted(str(path) for path in directory.glob("*.proto"))
    protoc_flags = [f"-I{directory}", f"--python_out={directory}", f"--pyi_out={directory}"]
    subprocess.run([".cache/protoc/bin/protoc", *protoc_flags, *protos], check=True)
    for stub in directory.glob("*_pb2.pyi"):
        stub.write_text("# ruff: noqa: E501, F401, I001, UP006, UP007, UP035, UP045\n" + stub.read_text())
    return 0


if __name__ == "__main__":
    sys.exit(main(pathlib.Path(__file__).parent))
