"""Provides kubectl and crictl in the cluster's version. They are optional, so they never fail `up`.

A program of the same name that the user has installed is neither replaced nor shadowed.
"""

import contextlib
import filecmp
import shutil
import time
from collections.abc import Sequence
from pathlib import Path
from string.templatelib import Template

import msgspec

from control_plane import KUBERNETES_VERSION
from kubeforge import errors
from kubeforge.config import software
from kubeforge.inventory import model
from kubeforge.software import downloads, packages
from kubeforge.software.bundle import air_gap, cache, installer
from kubeforge.ssh import shell
from kubeforge.state import local as states

RETRY_SECONDS = 3600
"""How long a failed download is not repeated. Behind some firewalls, each attempt has to time out."""
_TIMEOUT_SECONDS = 10.0


def is_downloading_expected(settings: software.SoftwareSettings) -> bool:
    """Return whether the inventory takes programs from release files, and not only from the distribution."""
    return settings.source == "upstream" or bool(settings.mirror or settings.air_gap)


def release_of(program: str, inventory: model.Inventory, arch: str) -> software.Release:
    """Return the release of kubectl or crictl that matches the cluster: by default, the newest pinned one."""
    settings = inventory.settings
    version = settings.upstream.version or settings.kubernetes_version
    if not settings.upstream.version and version == KUBERNETES_VERSION.removeprefix("v"):
        version = max(software.PINS[program].releases, key=software.parse_version)
    major, minor, patch = software.parse_version(version)
    return software.Release(program, f"{major}.{minor}.{0 if program == 'crictl' else patch}", arch)


def admin_host_release(inventory: model.Inventory, admin_host: str) -> software.Release:
    """Return the release of kubectl for a platform such as darwin/arm64."""
    system, _, arch = admin_host.partition("/")
    return release_of("kubectl_darwin" if system == "darwin" else "kubectl", inventory, arch)


def fetch(
    release: software.Release,
    inventory: model.Inventory,
    progress: downloads.Progress,
    store: cache.Cache | None = None,
) -> tuple[Path, str]:
    """Return the verified file and its checksum. That of a release which is not pinned is the publisher's.

    Raises: errors.BundleError, OSError.
    """
    # Only `up` gives up for a while. Saving an air gap file must try, and reading one costs no time.
    settings = inventory.settings.software
    remembers_failures = not (store or settings.mirror or settings.air_gap)
    store = store or air_gap.store_for(inventory)
    checksum = software.expected_checksum(settings, release)
    failure_file = store.root / "failed-downloads" / cache.digest([release.url, checksum])[:32]
    with contextlib.suppress(FileNotFoundError):
        if remembers_failures and 0 <= time.time() - failure_file.stat().st_mtime < RETRY_SECONDS:
            raise errors.BundleError(
                f"cannot download {release.url}", hint=f"to try again within the hour, delete {failure_file}"
            )
    try:
        if not checksum and (store.is_air_gap or not settings.mirror):
            checksum = downloads.published_checksum(release, store, _TIMEOUT_SECONDS)
            settings = msgspec.structs.replace(settings, checksums={release.checksum_key: checksum})
        home = inventory.path.parent
        return downloads.fetch_release(release, settings, home, store, progress, _TIMEOUT_SECONDS), checksum
    except errors.BundleError:
        if remembers_failures:
            states.write_atomic(failure_file, "")
            failure_file.touch()
        raise


def provide_kubectl(
    inventory: model.Inventory, state: states.ClusterState, progress: downloads.Progress
) -> None:
    """Put kubectl for this computer at `state.kubectl`.

    Raises: errors.BundleError, OSError.
    """
    file, _ = fetch(admin_host_release(inventory, installer.this_platform()), inventory, progress)
    if not (state.kubectl.exists() and filecmp.cmp(file, state.kubectl)):
        partial = states.make_dir(state.kubectl.parent) / ".kubectl.partial"
        shutil.copy2(file, partial)
        partial.chmod(0o700)
        partial.replace(state.kubectl)


def programs_of(inventory: model.Inventory, machine: model.Machine) -> Sequence[str]:
    """Return the tools that belong on a machine."""
    if machine in inventory.control_plane or (machine.is_admin_host and machine in inventory.cluster):
        return ("kubectl", "crictl")
    return ("crictl",) if machine in inventory.cluster else ()


def fetch_package(
    program: str, inventory: model.Inventory, architecture: str, progress: downloads.Progress
) -> packages.Package:
    """Return a tool for machines.

    Raises: errors.BundleError, OSError.
    """
    release = release_of(program, inventory, software.ARCHITECTURES[architecture])
    file, checksum = fetch(release, inventory, progress)
    return packages.build_package(program, release, file, checksum, air_gap.store_for(inventory))


def needs_script(package: packages.Package, root: str = "") -> Template:
    """Return a script that prints `needed`, unless the machine has this package or the user's own program."""
    name, directory = package.program, root + package.directory
    return t"""
        for bin in /usr/local/sbin /usr/local/bin /usr/sbin /usr/bin /snap/bin /opt/bin; do
          file={root}$bin/{name}
          [ -e "$file" ] || [ -L "$file" ] || continue
          [ ! -L "$file" ] && head -c 100 "$file" | grep -q 'Written by KubeForge' || exit 0
        done
        [ -x {directory}/{name} ] && grep -qsF {directory}/ \\
          {root}/usr/local/bin/{name} {root}/opt/bin/{name} || echo needed
    """


def install_script(package: packages.Package, root: str = "") -> Template:
    """Return a script that installs the package from its input, in base64, and removes other versions."""
    name, directory = package.program, root + package.directory
    launcher = t'"$bin"/{name}'
    text = shell.render(
        t'#!/bin/sh\n# Written by KubeForge; `kubeforge up` writes it again.\nexec {directory}/{name} "$@"\n'
    )
    return t"""
        set -e; umask 022
        bin={root}/usr/local/bin
        mkdir -p "$bin" 2>/dev/null && [ -w "$bin" ] || bin={root}/opt/bin
        mkdir -p {directory}.partial "$bin"
        base64 -d | tar -xz --touch -C {directory}.partial
        sync {directory}.partial/{name}
        rm -rf {directory}; mv {directory}.partial {directory}
        printf %s {text} >{launcher}.partial
        chmod 755 {launcher}.partial; mv {launcher}.partial {launcher}
        for other in {root + packages.ROOT}/{name}-[0-9]*; do
          [ "$other" = {directory} ] || rm -rf "$other"
        done
    """
