"""Installs packages that are missing, and does nothing else."""

from __future__ import annotations

import contextlib
import fcntl
import glob
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, managed_files
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

RECORD = "/var/lib/kubeforge/packages"
POLICY = "/usr/sbin/policy-rc.d"
POLICY_TEXT = b"#!/bin/sh\n# Written by KubeForge for the duration of a package installation.\nexit 101\n"
PENDING = "/var/lib/kubeforge/packages-pending"
"""Exists while apt runs for KubeForge, and lists the packages that it may add."""
LISTS = "/var/lib/apt/lists"
APT = ("apt-get", "-q", "-y", "-o", "DPkg::Lock::Timeout=300", "-o", "Acquire::Retries=3")
APT_TIMEOUT = 900
LISTS_LOCK = "/var/lib/apt/lists/lock"
"""Held during a list update, as on first boot. apt fails instead of waiting for it."""
LISTS_TIMEOUT = 300.0
PREFETCHED: dict[str, str | None] = {}
"""The versions of packages, while a program that changes nothing asks for many."""


def installed_versions(names: list[str]) -> dict[str, str]:
    """Return the version of each package that is installed."""
    if not (names and shutil.which("dpkg-query")):
        return {}
    if all(name in PREFETCHED for name in names):
        return {name: version for name in names if (version := PREFETCHED[name])}
    process = subprocess.run(
        ["dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status} ${Version}\n", *names],
        capture_output=True,
        text=True,
        check=False,
    )
    rows = (line.split(" ", 2) for line in process.stdout.splitlines())
    return {name: version for name, status, version in rows if status == "installed"}


def known(name: str) -> bool:
    """Return whether apt's lists have a version of the package to install."""
    process = subprocess.run(["apt-cache", "policy", name], capture_output=True, text=True, check=False)
    return "Candidate: " in process.stdout and "Candidate: (none)" not in process.stdout


def run_apt_get(*arguments: str) -> None:
    """Run apt-get; a failure carries its last lines."""
    environment = dict(os.environ, DEBIAN_FRONTEND="noninteractive", LC_ALL="C.UTF-8")
    try:
        process = subprocess.run(
            [*APT, *arguments],
            capture_output=True,
            text=True,
            check=False,
            env=environment,
            timeout=APT_TIMEOUT,
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"apt-get {arguments[0]} did not finish within {APT_TIMEOUT} s") from error
    if process.returncode:
        lines = [
            line for line in (process.stdout + process.stderr).splitlines() if line.startswith(("E:", "W:"))
        ]
        message = "; ".join(lines[-4:]) or process.stderr[-400:]
        raise Failure(f"apt-get {' '.join(arguments)} failed: {message}")


def wait_for_apt_lists_lock() -> None:
    """Wait for other package list updates. After LISTS_TIMEOUT, let apt report the lock holder."""
    deadline = time.monotonic() + LISTS_TIMEOUT
    with open(LISTS_LOCK, "a") as file:
        while time.monotonic() < deadline:
            try:
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            except OSError:
                time.sleep(0.5)


def conflicting_packages(names: list[str]) -> list[str]:
    """Return the packages that apt would remove to install these."""
    process = subprocess.run(
        ["apt-get", "--simulate", "install", "--no-install-recommends", *names],
        capture_output=True,
        text=True,
        check=False,
    )
    return [line.split()[1] for line in process.stdout.splitlines() if line.startswith("Remv ")]


@contextlib.contextmanager
def _installation_lock() -> Iterator[None]:
    """Wait for an installation that has outlived its SSH connection."""
    os.makedirs(os.path.dirname(PENDING), mode=0o755, exist_ok=True)
    descriptor = os.open(os.path.dirname(PENDING), os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _block_service_starts() -> Iterator[None]:
    """Keep packages from starting their services, unless the administrator has a policy."""
    if not os.path.lexists(POLICY):
        atomic_write.write(POLICY, POLICY_TEXT, mode=0o755)
    try:
        yield
    finally:
        if os.path.exists(POLICY) and managed_files.find_managed_files([POLICY]):
            os.unlink(POLICY)


def _finish_transaction() -> None:
    # Neither apt nor the packages' scripts flush what they write.
    subprocess.run(["sync", "--file-system", PENDING, "/usr"], check=False)
    os.unlink(PENDING)


@contextlib.contextmanager
def transaction(names: list[str]) -> Iterator[None]:
    """Surround runs of apt that may add `names`, so that they can be finished after a power cut."""
    with _installation_lock():
        atomic_write.write(PENDING, "\n".join(names).encode())
        try:
            with _block_service_starts():
                yield
        except Failure:
            _finish_transaction()
            raise
        _finish_transaction()


def finish_interrupted_transaction() -> None:
    """Finish an interrupted `transaction`. Until then, apt refuses to install or remove anything."""
    if not os.path.exists(PENDING):
        return
    with _installation_lock():
        if not os.path.exists(PENDING):
            return
        # Downloads may be truncated, and apt does not verify them again.
        run_apt_get("clean")
        for path in glob.glob(f"{LISTS}/*_*"):
            os.unlink(path)
        with _updated_lists(), _block_service_starts():
            # This fails for packages that are only half unpacked, which apt then installs again.
            configure_command = ["dpkg", "--force-confold", "--configure", "--pending"]
            environment = dict(os.environ, DEBIAN_FRONTEND="noninteractive")
            subprocess.run(configure_command, capture_output=True, check=False, env=environment)
            install([], "--fix-broken")
        with open(PENDING) as file:
            if names := file.read().split():
                record_installed_packages(list(installed_versions(names)))
        _finish_transaction()


def install(names: list[str], *options: str) -> None:
    """Install packages, within a `transaction`."""
    try:
        run_apt_get(
            "-o",
            "Dpkg::Options::=--force-confold",
            "install",
            "--no-install-recommends",
            "--no-remove",
            *options,
            *names,
        )
    except Failure as error:
        removed_packages = conflicting_packages(names)
        if not removed_packages or not names:
            raise
        raise Failure(
            f"{', '.join(names)} conflicts with the installed {', '.join(removed_packages)}; remove that if "
            "it is unused, or use another machine"
        ) from error


def update_lists(*options: str) -> None:
    wait_for_apt_lists_lock()
    run_apt_get(*options, "update")


@contextlib.contextmanager
def _updated_lists() -> Iterator[None]:
    """Update the lists for an installation. A source that fails matters only if the installation does too."""
    update_error = None
    try:
        # Otherwise apt only warns about a mirror that it cannot reach.
        update_lists("-o", "APT::Update::Error-Mode=any")
    except Failure as error:
        update_error = error
    try:
        yield
    except Failure as error:
        if update_error is None:
            raise
        raise Failure(f"{error}; before that, {update_error}") from error


def install_first_alternatives(choices: list[list[str]]) -> list[str]:
    """Install the first known package of each choice, and return those."""
    selected_packages = [next((name for name in names if known(name)), names[0]) for names in choices]
    install(selected_packages)
    return selected_packages


def install_missing(choices: list[list[str]]) -> list[str]:
    """Like `install_first_alternatives`, with the package lists updated when they turn out to be stale."""
    if all(any(known(name) for name in names) for names in choices):
        # Old lists name versions that the mirror has deleted.
        with contextlib.suppress(Failure):
            return install_first_alternatives(choices)
    with _updated_lists():
        return install_first_alternatives(choices)


def record_installed_packages(names: list[str]) -> None:
    """Note which packages were installed for the cluster, so that a reset removes these and no others."""
    os.makedirs(os.path.dirname(RECORD), mode=0o755, exist_ok=True)
    with open(RECORD, "a") as file:
        file.write("".join(f"{name}\n" for name in names))


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Install what is missing."""
    if not check:
        finish_interrupted_transaction()
    choices = [name.split("|") for name in params["names"]]
    desired_packages = [name for names in choices for name in names]
    installed_packages = installed_versions(desired_packages)
    missing_packages = [names for names in choices if not installed_packages.keys() & set(names)]
    if params.get("service") and not check and len(missing_packages) < len(choices):
        managed_files.record_preexisting_service(params["service"])
    if missing_packages and not shutil.which(APT[0]):
        raise Failure(f"the package {missing_packages[0][0]} is not bundled, and this machine has no apt")
    if missing_packages and not check:
        with transaction([name for names in missing_packages for name in names]):
            record_installed_packages(install_missing(missing_packages))
        installed_packages = installed_versions(desired_packages)
    names = [names[0] for names in missing_packages]
    diff = {"prepared": "".join(f"package {name}: installed\n" for name in names)} if names else {}
    return {
        "changed": bool(missing_packages),
        "installed": names,
        "versions": installed_packages,
        "diff": diff,
    }
