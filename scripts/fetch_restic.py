"""Gives the tests the restic that machines get by default, because this computer's may be too old.

python -m scripts.fetch_restic CACHE_DIR
"""

import platform
import sys
from pathlib import Path

from control_plane.lib.files import atomic_write
from kubeforge import errors
from kubeforge.config import software
from kubeforge.software import debian_restic
from kubeforge.software.bundle import cache


def main() -> None:
    directory, arch = Path(sys.argv[1]), software.ARCHITECTURES[platform.machine()]
    try:
        program = debian_restic.fetch("", arch, cache.Cache(directory / "restic"), print)
    except errors.BundleError as error:
        sys.exit(f"{error.message}; {error.hint}")
    (directory / "bin").mkdir(exist_ok=True)
    atomic_write.write(directory / "bin/restic", program.read_bytes(), mode=0o755)


if __name__ == "__main__":
    main()
