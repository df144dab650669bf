"""Adds the services' commands, such as kube-apiserver, to this virtual environment, for tests."""

import sys
from importlib import metadata
from pathlib import Path

from kubeforge.software.bundle import wheel


def main() -> None:
    for service in metadata.entry_points(group=wheel.SERVICES):
        command = Path(sys.executable).with_name(service.name)
        start = f"import sys\n\nfrom {service.module} import {service.attr}\n\nsys.exit({service.attr}())\n"
        command.write_text(f"#!{sys.executable}\n{start}")
        command.chmod(0o755)


if __name__ == "__main__":
    main()
