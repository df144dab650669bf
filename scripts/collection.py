"""Builds the Ansible collection `kubeforge.machine`, with the roles, for `ansible-galaxy collection install`.

python -m scripts.collection [DIRECTORY]
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml

from kubeforge import __version__

ROOT = Path(__file__).resolve().parents[1]
SOURCE = ROOT / "playbooks/collections/ansible_collections/kubeforge/machine"


def build_collection_archive(target: Path) -> Path:
    """Build the collection in the directory `target` and return the archive."""
    ignore = shutil.ignore_patterns("__pycache__", "molecule")
    with tempfile.TemporaryDirectory() as directory:
        # Copying replaces the symlinks that point out of the collection with their content.
        stage = shutil.copytree(SOURCE, Path(directory) / "machine", ignore=ignore)
        shutil.copytree(ROOT / "roles", stage / "roles", ignore=ignore)
        for name in ("LICENSE", "CHANGELOG.md"):
            shutil.copy(ROOT / name, stage)
        galaxy = stage / "galaxy.yml"
        galaxy.write_text(yaml.safe_dump(yaml.safe_load(galaxy.read_text()) | {"version": __version__}))
        command = ["galaxy", "collection", "build", "--force", "--output-path", str(target), str(stage)]
        subprocess.run(
            [sys.executable, "-m", "ansible", *command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            check=True,
        )
    return target / f"kubeforge-machine-{__version__}.tar.gz"


if __name__ == "__main__":
    print(build_collection_archive(Path(sys.argv[1] if len(sys.argv) > 1 else "dist")))
