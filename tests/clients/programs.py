"""Builds each client's program in ``.cache/clients``, and returns the command that runs a check."""

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

_HERE = Path(__file__).parent
_ROOT = _HERE.parents[1]
_BIN = Path(sys.executable).parent
#: This release has kubernetes.core 6.
_ANSIBLE = "ansible==12.3.0"
_MAVEN = ("mvn", "--batch-mode", "--quiet", "compile", "dependency:copy-dependencies")
_UV = (sys.executable, "-P", _ROOT / "kubeforge/software/bundle/pip_settings.py", _BIN / "uv")
BUILD_COMMANDS = {
    "fabric8": _MAVEN,
    "official_java": _MAVEN,
    "node": ("npm", "install", "--no-audit", "--no-fund", "--ignore-scripts"),
    "rust": ("cargo", "build", "--quiet"),
    "ansible": (
        *_UV,
        "pip",
        "install",
        "--quiet",
        "--python",
        sys.executable,
        "--no-deps",
        "--target=.",
        _ANSIBLE,
    ),
}


@functools.cache
def _build(client: str) -> Path:
    command = BUILD_COMMANDS[client]
    assert shutil.which(command[0]), f"Install {command[0]}, or select other clients with -k."
    directory = _ROOT / ".cache" / "clients" / client
    shutil.copytree(_HERE / client, directory, dirs_exist_ok=True)
    subprocess.run(command, cwd=directory, check=True)
    return directory


def command(client: str, check: str, name: str, workspace: Path) -> list[str]:
    directory = _build(client)
    match client:
        case "fabric8" | "official_java":
            class_path = os.pathsep.join(f"{directory}/target/{part}" for part in ("classes", "dependency/*"))
            return ["java", "-cp", class_path, "Checks", check, name]
        case "node":
            return ["node", str(directory / "checks.js"), check, name]
        case "rust":
            return [str(directory / "target/debug/checks"), check, name]
    variables = f"object_name={name} directory={workspace} ansible_python_interpreter={sys.executable}"
    playbook = [
        str(_BIN / "ansible-playbook"),
        str(directory / "checks.yml"),
        "--tags",
        check,
        "-e",
        variables,
    ]
    return ["env", f"ANSIBLE_COLLECTIONS_PATH={directory}", *playbook]
