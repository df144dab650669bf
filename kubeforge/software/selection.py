"""Provides the third-party packages that each machine needs, before any machine is changed."""

import functools
import platform
from collections.abc import Mapping

import msgspec

from kubeforge import errors
from kubeforge.config import software, upstream
from kubeforge.inventory import clouds, model
from kubeforge.inventory import upstream as selection
from kubeforge.paths import expand_home
from kubeforge.software import debian_restic, downgrades, downloads, installed, packages
from kubeforge.software.bundle import air_gap, cache
from kubeforge.state import local as states

PackagesByMachine = dict[str, dict[str, packages.Package]]
_FILE = "software.json"


def package_versions(inventory: model.Inventory) -> dict[str, dict[str, str]]:
    """Return the version of each package, by machine."""
    settings, members = inventory.settings, {machine.name for machine in inventory.etcd}
    runtime = () if settings.container_runtime.endpoint else ("containerd", "runc")
    result = {}
    for machine in inventory.machines:
        by_package = dict.fromkeys(
            selection.upstream_components(inventory, machine), settings.upstream.version
        )
        if settings.software.source == "upstream":
            names = ["etcd"] if machine.name in members else []
            names += ["cni_plugins", *runtime] if selection.components_on_machine(inventory, machine) else []
            names += ["restic"] if settings.backup.volumes and machine.is_node else []
            by_package |= {name: getattr(settings.software.versions, name) for name in names}
        elif settings.backup.volumes and machine.is_node:
            by_package["restic"] = debian_restic.VERSION
        result[machine.name] = {name: version.removeprefix("v") for name, version in by_package.items()}
    return result


def fetch_package(
    inventory: model.Inventory,
    name: str,
    version: str,
    architecture: str,
    progress: downloads.Progress,
    store: cache.Cache | None = None,
) -> packages.Package:
    """Return one package from the cache, downloading it if necessary.

    Raises: errors.BundleError.
    """
    settings, inventory_dir, store = (
        inventory.settings,
        inventory.path.parent,
        store or air_gap.store_for(inventory),
    )
    is_component = name in upstream.COMPONENTS
    arch = software.ARCHITECTURES[architecture]
    if name == "restic" and settings.software.source == "distribution":
        return debian_restic.fetch_package(settings.software.debian_mirror, arch, store, progress)
    release = software.Release("kubernetes" if is_component else name, version, arch)
    if not (is_component and settings.upstream.path):
        file = downloads.fetch_release(release, settings.software, inventory_dir, store, progress)
        return packages.build_package(
            name, release, file, software.expected_checksum(settings.software, release), store
        )
    directory = inventory_dir / expand_home(settings.upstream.path)
    file = (directory / arch if (directory / arch).is_dir() else directory) / name
    try:
        checksum = cache.file_digest(file)
    except OSError as error:
        raise errors.BundleError(
            f"cannot read {file}: {error.strerror}", hint="set upstream.path to the directory of the binaries"
        ) from error
    return packages.build_package(name, release, file, checksum, store)


def expected_architectures(inventory: model.Inventory, *, with_workers: bool = True) -> set[str]:
    """Return the CPU architectures of the machines that a provider creates."""
    settings = inventory.settings
    if clouds.is_cloud_provider(settings):
        pools = settings.cloud.pools if with_workers else ()
        return {settings.cloud.control_plane.architecture, *(pool.architecture for pool in pools)}
    if settings.provider == "libvirt":
        return {"x86_64"}
    return {platform.machine()} & set(software.ARCHITECTURES) if settings.provider == "local" else set()


def prefetch_packages(inventory: model.Inventory, progress: downloads.Progress) -> None:
    """Verify the downloads before a provider creates machines, which may cost money."""
    for name, version in sorted(
        {
            item
            for desired_versions in package_versions(inventory).values()
            for item in desired_versions.items()
        }
    ):
        runs_on_workers = name not in ("etcd", *upstream.CONTROL_PLANE)
        for architecture in sorted(expected_architectures(inventory, with_workers=runs_on_workers)):
            fetch_package(inventory, name, version, architecture, progress)


def run(
    inventory: model.Inventory,
    architectures: Mapping[str, str],
    state: states.ClusterState,
    progress: downloads.Progress,
    kept: PackagesByMachine | None = None,
    programs: Mapping[str, Mapping[str, installed.Program]] | None = None,
) -> None:
    """Provide all packages, and record them for the generated Ansible inventory.

    The machines already have those in `kept`, and run `programs`. One that keeps its own containerd gets a
    package of it without a directory.
    """
    get_package = functools.cache(functools.partial(fetch_package, inventory, progress=progress))
    by_machine: PackagesByMachine = {}
    for machine, versions in package_versions(inventory).items():
        present = dict((kept or {}).get(machine, {}))
        own_version = downgrades.own_containerd(
            inventory.settings.software, (programs or {}).get(machine, {})
        )
        if own_version and versions.pop("runc", ""):
            present["containerd"] = packages.installed_package("containerd", own_version, "")
        if versions:
            by_machine[machine] = {
                name: present.get(name) or get_package(name, version, architectures[machine])
                for name, version in versions.items()
            }
    write(state, by_machine)


def write(state: states.ClusterState, by_machine: PackagesByMachine) -> None:
    states.write_atomic(state.ansible_dir / _FILE, msgspec.json.encode(by_machine))


def read(state: states.ClusterState) -> PackagesByMachine:
    """Return what `run` has recorded. Every command that installs software calls `run` first."""
    try:
        return msgspec.json.decode((state.ansible_dir / _FILE).read_bytes(), type=PackagesByMachine)
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.ansible_dir / _FILE} is damaged: {error}", hint="remove it; kubeforge up writes it again"
        ) from error
