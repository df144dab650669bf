"""Writes the lock files in requirements/ for the admin host and the nodes, with versions and hashes.

It also writes scripts/constraints.txt, which pins the development environment, so that a new release of an
indirect dependency cannot change a test result.

Run ``make lock`` after changing a dependency, and periodically to update transitive ones.
"""

import itertools
import re
import subprocess
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kubeforge import errors
from kubeforge.config import providers, software
from kubeforge.software.bundle import cpython, python_dependencies

ROOT = Path(__file__).parents[1]
DIRECTORY = ROOT / "requirements"
OVERRIDES = ROOT / "scripts/overrides.txt"
CONSTRAINTS = ROOT / "scripts/constraints.txt"


def requirements_by_lock_file(project: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return what each file locks, as pyproject.toml asks for it."""
    extras, clouds = project["optional-dependencies"], sorted(providers.CLOUDS)
    return {
        "operator": project["dependencies"],
        **{cloud: extras[cloud] for cloud in clouds},
        "node": [
            *extras["node"],
            *extras["tracing"],
            *(line for cloud in clouds for line in extras[f"node-{cloud}"]),
        ],
    }


def main() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = itertools.chain.from_iterable(project["optional-dependencies"].values())
    all_requirements = "\n".join([*project["dependencies"], *extras])
    DIRECTORY.mkdir(exist_ok=True)
    # Resolve everything together, so that the admin host and the nodes get the tested versions.
    overridden = re.findall(r"^[\w-]+", OVERRIDES.read_text(), re.MULTILINE)
    versions = _compile_requirements(all_requirements, "--overrides", str(OVERRIDES)).splitlines()
    CONSTRAINTS.write_text("\n".join(["# Written by `make lock`.", *versions, ""]))
    combined_lock = DIRECTORY / ".together"
    combined_lock.write_text(
        "\n".join(line for line in versions if line.partition("==")[0] not in overridden)
    )
    for name, requirements in requirements_by_lock_file(project).items():
        options = ["--constraint", str(combined_lock), "--generate-hashes"]
        if name in providers.CLOUDS:  # It is installed together with the admin host's file.
            common = re.findall(r"^[\w.-]+", (DIRECTORY / "operator.txt").read_text(), re.MULTILINE)
            options += [f"--no-emit-package={package}" for package in common]
        locked = _compile_requirements("\n".join(requirements), *options)
        (DIRECTORY / f"{name}.txt").write_text(f"# Written by `make lock`.\n{locked}")
    combined_lock.unlink()
    write_python_pins()


def write_python_pins() -> None:
    for architecture in software.ARCHITECTURES:
        pins = "".join(f"{item.sha256}  {item.path}\n" for item in cpython.newest(architecture).packages)
        (DIRECTORY / f"python-{architecture}.txt").write_text(f"# Written by `make lock`.\n{pins}")


def _compile_requirements(requirements: str, *options: str) -> str:
    command = [
        python_dependencies.find_uv(),
        "pip",
        "compile",
        "-",
        "--quiet",
        "--no-header",
        "--no-annotate",
        "--upgrade",
    ]
    command += ["--universal", "--python-version", cpython.VERSION, *options]
    result = subprocess.run(
        command, input=requirements, capture_output=True, text=True, check=False, cwd=ROOT
    )
    if result.returncode:
        raise errors.BundleError(f"the packages cannot be locked: {result.stderr.strip()}")
    return result.stdout


if __name__ == "__main__":
    main()
