"""Packs the inventory's scheduler plugins into one archive that Python can import from.

Nothing is installed on the machines. The wheels must therefore be pure Python, and their dependencies must be
in this release or also listed.
"""

import fnmatch
import importlib.util
import json
import re
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable, Mapping, Sequence
from email.parser import HeaderParser
from pathlib import Path
from typing import Final

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from kubeforge import errors
from kubeforge.config import scheduler
from kubeforge.software.bundle import cache, python_dependencies, wheel
from kubeforge.state import local as states

GROUP: Final = "kubeforge.scheduler"
_ZIP_TIMESTAMP: Final = (1980, 1, 1, 0, 0, 0)

type Progress = Callable[[str], None]


def run(
    settings: scheduler.SchedulerSettings,
    home: Path,
    state: states.ClusterState,
    progress: Progress,
    store: cache.Cache | None = None,
) -> None:
    """Write or remove the archive in the state directory. `home` is the inventory's directory.

    Raises: errors.ConfigError for unusable packages, or a configuration that the scheduler would reject.
    """
    if settings.plugins:
        store = store or cache.Cache(cache.default_root())
        files = {text: get_or_build_wheel(home / text, progress, store) for text in settings.plugins}
        states.write_atomic(state.scheduler_plugins_archive, _merge_wheels(files))
    else:
        state.scheduler_plugins_archive.unlink(missing_ok=True)
    if settings.config:
        _validate_config(settings, state.scheduler_plugins_archive if settings.plugins else None)


def _config_error(text: str) -> errors.ConfigError:
    return errors.ConfigError([f"kubeforge.scheduler: {text}"], hint="nothing was changed")


def source_files(path: Path) -> list[Path]:
    """Return the files of a plugin's directory that its wheel is built from."""
    return [
        file
        for file in sorted(path.rglob("*"))
        if file.is_file()
        and not any(
            fnmatch.fnmatch(segment, pattern)
            for segment in file.relative_to(path).parts
            for pattern in python_dependencies.IGNORED_PATTERNS
        )
    ]


def get_or_build_wheel(path: Path, progress: Progress, store: cache.Cache) -> Path:
    """Return a given wheel, or build one from a directory and cache it until the sources change."""
    if path.suffix == ".whl" and path.is_file():
        return path
    if not (path / "pyproject.toml").is_file():
        raise _config_error(f"plugins: {path} is neither a wheel nor a directory with a pyproject.toml")
    sources = {str(file.relative_to(path)): cache.file_digest(file) for file in source_files(path)}

    def build_wheel(directory: Path) -> None:
        progress(f"building the wheel of {path.name}")
        python_dependencies.build_wheel(path, directory)

    name = f"the wheel of the scheduler plugin {path}, from its current sources"
    wheels = sorted(store.get_or_fetch("scheduler-plugins", sources, build_wheel, name=name).glob("*.whl"))
    if len(wheels) != 1:
        raise _config_error(f"plugins: {path} does not build exactly one wheel")
    return wheels[0]


def _merge_wheels(files: Mapping[str, Path]) -> bytes:
    """Merge all wheels into one reproducible archive."""
    contents: dict[str, bytes] = {}
    dependencies: dict[str, list[Requirement]] = {}
    installed_packages = {canonicalize_name(name) for name in _node_python_packages()}
    for text, path in files.items():
        if not path.name.endswith("-none-any.whl"):
            raise _config_error(f"plugins: {text} is not pure Python ({path.name})")
        with zipfile.ZipFile(path) as wheel_zip:
            entries = {name: wheel_zip.read(name) for name in wheel_zip.namelist() if not name.endswith("/")}
        if duplicates := sorted(contents.keys() & entries.keys()):
            raise _config_error(f"plugins: {text} contains {duplicates[0]}, and so does another plugin")
        contents |= entries
        metadata = HeaderParser().parsestr(_wheel_metadata(entries).decode())
        installed_packages.add(canonicalize_name(metadata["Name"]))
        try:
            dependencies[text] = [Requirement(line) for line in metadata.get_all("Requires-Dist") or ()]
        except InvalidRequirement as error:
            raise _config_error(f"plugins: {text}: {error}") from error
    for text, requirements in dependencies.items():
        for requirement in requirements:
            marker_applies = requirement.marker is None or requirement.marker.evaluate({"extra": ""})
            if marker_applies and canonicalize_name(requirement.name) not in installed_packages:
                raise _config_error(
                    f"plugins: {text} needs {requirement}, which the scheduler lacks; list its wheel too"
                )
    if not any(
        name.endswith("entry_points.txt") and GROUP.encode() in data for name, data in contents.items()
    ):
        raise _config_error(f"plugins: none of them has an entry point in the group {GROUP}")
    with tempfile.TemporaryFile() as file:
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, data in sorted(contents.items()):
                archive.writestr(zipfile.ZipInfo(name, _ZIP_TIMESTAMP), data, zipfile.ZIP_DEFLATED)
        file.seek(0)
        return file.read()


def _wheel_metadata(entries: Mapping[str, bytes]) -> bytes:
    return next(
        (data for name, data in entries.items() if name.endswith(".dist-info/METADATA")), b"Name: ?\n"
    )


def _node_python_packages() -> Sequence[str]:
    """Return the names of the packages that every node has."""
    return [
        re.split(r"[^\w.-]", requirement, maxsplit=1)[0]
        for requirement in wheel.read_node_package().requirements
    ]


def _validate_config(settings: scheduler.SchedulerSettings, plugins: Path | None) -> None:
    """Validate the configuration with our scheduler, if its dependencies are on the admin host."""
    if importlib.util.find_spec("uvloop") is None:
        return
    document = {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        **settings.config,
    }
    with tempfile.TemporaryDirectory(prefix="kubeforge-scheduler-") as name:
        path = Path(name) / "config.yaml"
        path.write_text(json.dumps(document))
        command = [sys.executable, "-m", "control_plane.scheduler", "--kubeconfig=unused", f"--config={path}"]
        command += [f"--write-config-to={name}/written", *([f"--plugins={plugins}"] if plugins else [])]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        if result.returncode:
            lines = [line for line in result.stderr.splitlines() if line.startswith("Error: ")]
            text = lines[-1].removeprefix("Error: ") if lines else f"exit code {result.returncode}"
            raise _config_error(f"config: {text.removeprefix(f'{path}: ')}")
