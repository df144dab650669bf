"""An installed KubeForge packs itself into the wheel that it came from."""

import importlib.metadata
import subprocess
import sys
import zipfile

from kubeforge.software.bundle import installer, python_dependencies


def test_repacked_distribution_installs_and_is_repacked_to_the_same_bytes(tmp_path):
    first = installer.repack(importlib.metadata.distribution("shellingham"), tmp_path)
    assert not [name for name in zipfile.ZipFile(first).namelist() if name.endswith((".pyc", "INSTALLER"))]
    command = [python_dependencies.find_uv(), "pip", "install", "--quiet", "--offline", "--no-cache"]
    subprocess.run([*command, "--python", sys.executable, "--target", tmp_path / "lib", first], check=True)
    (installed,) = importlib.metadata.distributions(path=[str(tmp_path / "lib")])
    assert installer.repack(installed, tmp_path / "lib").read_bytes() == first.read_bytes()
