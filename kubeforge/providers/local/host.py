"""Installs the packages that the host needs for local machines.

`destroy` leaves them installed, because the next cluster needs them too.
"""

import os
import shutil
import tempfile
from pathlib import Path

from kubeforge.providers import interface
from kubeforge.providers.local import command
from kubeforge.software import apt_sources

PACKAGES = {
    "podman": "podman",
    "runc": "runc",
    "iptables": "iptables",
    "mmdebstrap": "mmdebstrap",
    "ip": "iproute2",
    "ssh": "openssh-client",
    "modprobe": "kmod",
}
"""The program that must be found, and the Debian or Ubuntu package that has it."""

APT = ("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q", "--no-remove", "-oDPkg::Lock::Timeout=240")
KEYRING_RELEASE = "trixie"
"""The oldest Debian release that has Ubuntu's keys (package ubuntu-keyring)."""


def missing_packages(installed: frozenset[str], *, keyring: bool) -> tuple[str, ...]:
    """Return the packages to install, given the programs that are `installed`."""
    missing_packages = [package for program, package in PACKAGES.items() if program not in installed]
    return (*missing_packages, *(() if keyring else (apt_sources.DEBIAN.keyring_package,)))


def prepare(progress: interface.Progress, release: str) -> None:
    """Install what is missing for machines of that release.

    Raises: interface.ProvisionError on a system that cannot run local machines.
    """
    require_linux_root()
    installed_programs = frozenset(program for program in PACKAGES if shutil.which(program))
    packages = missing_packages(installed_programs, keyring=apt_sources.DEBIAN.keyring_path.exists())
    if packages:
        progress("", f"installing {' '.join(packages)}")
        install_packages(packages)
    distribution = apt_sources.RELEASES[release].distribution
    if not distribution.keyring_path.exists():
        progress("", f"installing {distribution.keyring_package}")
        install_from_debian(distribution.keyring_package)


def require_linux_root() -> None:
    """Require Linux and root."""
    if os.uname().sysname != "Linux":
        raise interface.ProvisionError(
            "local machines need Linux",
            hint="use existing machines instead: list their addresses and set provider: none",
        )
    if os.geteuid():
        raise interface.ProvisionError("local machines need root", hint="run it again as root, or with sudo")


def install_packages(packages: tuple[str, ...]) -> None:
    """Install packages by apt; package lists are fetched only if apt does not know a package."""
    if not shutil.which("apt-get"):
        raise interface.ProvisionError(
            f"{', '.join(packages)} must be installed, and this system has no apt",
            hint="install them, then run the command again",
        )
    arguments = [*APT, "install", "-y", "--no-install-recommends", *packages]
    if command.succeeds([*arguments, "--download-only"], timeout=300):
        command.run(arguments, timeout=600)
        return
    hint = "check that this computer can reach its apt mirror"
    try:
        command.run([*APT, "update"], timeout=300, hint=hint)
    except interface.ProvisionError as update_error:
        # The sources that still work may have the packages.
        try:
            command.run(arguments, timeout=600, hint=hint)
        except interface.ProvisionError as error:
            raise interface.ProvisionError(f"{error}; before that, {update_error}", hint=hint) from error
    else:
        command.run(arguments, timeout=600, hint=hint)


def install_from_debian(package: str) -> None:
    """Install a package from KEYRING_RELEASE, verified with Debian's keys.

    A temporary apt directory keeps the host's package sources unchanged.
    """
    source = apt_sources.release_sources(KEYRING_RELEASE)[0]
    hint = f"check that this computer can reach {source.uri}"
    with tempfile.TemporaryDirectory(prefix="kubeforge-apt-") as directory:
        for name in ("lists/partial", "archives/partial"):
            (Path(directory) / name).mkdir(parents=True)
        keyring = apt_sources.DEBIAN.keyring_path
        (Path(directory) / "sources.list").write_text(
            f"deb [signed-by={keyring}] {source.uri} {source.suite} main\n"
        )
        settings = {
            "Dir::Etc::SourceList": f"{directory}/sources.list",
            "Dir::Etc::SourceParts": "/dev/null",
            "Dir::State::Lists": f"{directory}/lists",
            "Dir::Cache": directory,
            "APT::Sandbox::User": "root",
        }
        apt = [*APT, *(f"-o{key}={value}" for key, value in settings.items())]
        command.run([*apt, "update"], timeout=300, hint=hint)
        command.run([*apt, "install", "-y", "--no-install-recommends", package], timeout=300, hint=hint)
