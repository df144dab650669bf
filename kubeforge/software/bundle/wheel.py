"""Packs `control_plane` from this installation into the reproducible wheel that nodes install.

The wheel has the project's name, the requirements of its `node` extra and the services' entry points. Its
local version is a content hash, so it changes with a service but not with admin-only code.

Source: PEP 427, PEP 440 (local versions).
"""

import base64
import functools
import hashlib
import importlib.metadata
import tomllib
import zipfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from kubeforge import __version__, errors, resources

PACKAGE = "control_plane"
SERVICES = "kubeforge.services"
"""The group of the entry points that become commands on the machines."""
_EPOCH = (2020, 1, 1, 0, 0, 0)


class NodePackage(msgspec.Struct, frozen=True, kw_only=True):
    """What the node wheel is made of; `files` maps archive names to content digests."""

    version: str
    requirements: tuple[str, ...]
    scripts: tuple[str, ...]
    files: dict[str, str]

    @property
    def wheel_name(self) -> str:
        return f"kubeforge-{self.version}-py3-none-any.whl"


def read_node_package(extras: Sequence[str] = ()) -> NodePackage:
    """Read the package from the installation or the source tree.

    The requirements of `extras` are added to those of `node`.

    Raises: errors.BundleError when the project's metadata cannot be found.
    """
    version, requirements, scripts = _read_package_metadata(("node", *extras))
    directory = resources.PACKAGE.parent / PACKAGE
    if not directory.is_dir():
        raise errors.BundleError(
            f"the package {PACKAGE} is missing next to kubeforge", hint="reinstall kubeforge"
        )
    files = _file_digests(directory)
    content = hashlib.sha256(repr((requirements, scripts, sorted(files.items()))).encode()).hexdigest()
    return NodePackage(
        version=f"{version}+n{content[:12]}", requirements=requirements, scripts=scripts, files=files
    )


@functools.cache
def _file_digests(directory: Path) -> dict[str, str]:
    """Return the digest of each file in the package. A run needs them twice."""
    return {
        str(path.relative_to(directory.parent)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(directory.rglob("*"))
        if path.is_file() and "__pycache__" not in path.parts and not path.name.endswith((".pyc", ".proto"))
    }


def _read_package_metadata(extras: Sequence[str]) -> tuple[str, tuple[str, ...], tuple[str, ...]]:
    root = resources.source_root()
    if root is not None:
        project = tomllib.loads((root / "pyproject.toml").read_text())["project"]
        services = project["entry-points"][SERVICES]
        optional_dependencies = project["optional-dependencies"]
        requirements = tuple(
            line.partition(";")[0]  # The markers only exclude Pythons that no machine has.
            for extra_name in extras
            for line in optional_dependencies.get(extra_name, ())
        )
        return __version__, requirements, _script_lines(services)
    try:
        distribution = importlib.metadata.distribution("kubeforge")
    except importlib.metadata.PackageNotFoundError as error:
        raise errors.BundleError("kubeforge is not installed properly: its metadata is missing") from error
    split_requirements = [line.partition(";") for line in distribution.requires or ()]
    requirements = tuple(
        name.strip()
        for name, _, marker in split_requirements
        if "extra" in marker and any(f"'{extra_name}'" in marker.replace('"', "'") for extra_name in extras)
    )
    services = {item.name: item.value for item in distribution.entry_points.select(group=SERVICES)}
    return distribution.version, requirements, _script_lines(services)


def _script_lines(services: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(f"{name} = {target}" for name, target in sorted(services.items()))


def write(package: NodePackage, directory: Path, built_files: Mapping[str, Path] | None = None) -> Path:
    """Write the wheel into `directory` and return its path. `built_files` are added under their names."""
    info = f"kubeforge-{package.version}.dist-info"
    metadata = ["Metadata-Version: 2.1", "Name: kubeforge", f"Version: {package.version}"]
    metadata += [f"Requires-Dist: {requirement}" for requirement in package.requirements]
    generated_files = {
        f"{info}/METADATA": "\n".join([*metadata, ""]),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nGenerator: kubeforge\nRoot-Is-Purelib: true\nTag: "
        "py3-none-any\n",
        f"{info}/entry_points.txt": "\n".join(["[console_scripts]", *package.scripts, ""]),
    }
    target = directory / package.wheel_name
    record: list[str] = []
    with zipfile.ZipFile(target, "w", zipfile.ZIP_DEFLATED) as archive:

        def add_file(name: str, data: bytes) -> None:
            entry = zipfile.ZipInfo(name, date_time=_EPOCH)
            entry.compress_type = zipfile.ZIP_DEFLATED
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, data)
            checksum = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            record.append(f"{name},sha256={checksum},{len(data)}")

        for name in package.files:
            add_file(name, (resources.PACKAGE.parent / name).read_bytes())
        for name, path in (built_files or {}).items():
            add_file(name, path.read_bytes())
        for name, text in generated_files.items():
            add_file(name, text.encode())
        add_record = f"{info}/RECORD"
        entry = zipfile.ZipInfo(add_record, date_time=_EPOCH)
        entry.external_attr = 0o100644 << 16
        archive.writestr(entry, "\n".join([*record, f"{add_record},,", ""]))
    return target
