"""Chooses and downloads the conda-forge packages of the CPython that runs the services.

It has its own OpenSSL and SQLite, which the machines' updates do not patch. So a release pins its packages in
`requirements/python-ARCH.txt`, and a cluster keeps the newer ones that `up --packages` has rolled out.
"""

import asyncio
import datetime
import functools
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Annotated, Final

import msgspec
lazy import rattler
lazy from rattler import Version

from kubeforge import errors, fan_out, resources
from kubeforge.config import software
from kubeforge.software.bundle import cache, verified_downloads
from kubeforge.state import local as states

VERSION: Final = "3.15"
CHANNEL: Final = "https://conda.anaconda.org/conda-forge"
UPDATE_COMMAND: Final = "kubeforge up --packages"
_PLATFORMS: Final = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_SPECS: Final = (f"python {VERSION}.* *_cp{VERSION.replace('.', '')}", "libstdcxx")
"""Wheels need libstdc++, which a stripped machine may lack."""
_UNUSED: Final = ("_openmp_mutex", "ca-certificates", "ld_impl", "libgomp", "python_abi", "tk", "tzdata")
_OLDEST_SYSTEM: Final = {"__glibc": "2.28", "__linux": "4.18", "__unix": "0"}
_LOCK_FILE: Final = "python.json"
_CHECK_SECONDS, _LOOKUP_SECONDS = 10.0, 300.0
_DOWNLOADS_AT_ONCE: Final = 6


class Package(msgspec.Struct, frozen=True, order=True):
    """`path` is below the channel, such as `linux-64/openssl-3.6.5-h781a0a9_0.conda`."""

    path: Annotated[str, msgspec.Meta(pattern=r"^[\w-]+/\w[\w.+-]*-[\w.+!]+-[\w.+]+\.conda$")]
    sha256: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}$")]

    @property
    def file_name(self) -> str:
        return PurePosixPath(self.path).name

    @property
    def name(self) -> str:
        return self.file_name.rsplit("-", 2)[0]

    @property
    def version(self) -> str:
        return self.file_name.rsplit("-", 2)[1]


class Lock(msgspec.Struct, frozen=True, order=True):
    """The packages for a CPU architecture, by the kernel's name for it."""

    architecture: str
    packages: tuple[Package, ...]
    python: str = VERSION

    def updates_of(self, old: Lock) -> list[str]:
        """Return the packages that are newer here. A mirror that lags behind has none."""
        if self == old:
            return []
        versions = {package.name: Version(package.version) for package in old.packages}
        pairs = [(item, Version(item.version)) for item in self.packages if item.name in versions]
        if any(version < versions[item.name] for item, version in pairs):
            return []
        return [f"{item.name} {item.version}" for item, version in pairs if version > versions[item.name]]


@functools.cache
def pinned(architecture: str) -> Lock:
    lines = resources.path(f"requirements/python-{architecture}.txt").read_text().splitlines()
    pins = (line.split() for line in lines if not line.startswith("#"))
    return Lock(architecture, tuple(Package(path, sha256) for sha256, path in pins))


def newest(architecture: str, mirror: str = "", seconds: float = _LOOKUP_SECONDS) -> Lock:
    """Ask the channel for its newest patch release. Raises: errors.BundleError."""
    system = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in _OLDEST_SYSTEM.items()
    ]
    solving = rattler.solve(
        [mirror or CHANNEL],
        _SPECS,
        gateway=rattler.Gateway(cache.default_root() / "conda-index"),
        platforms=[rattler.Subdir(_PLATFORMS[architecture]), rattler.Subdir("noarch")],
        virtual_packages=system,
    )
    try:
        found = [
            {"path": f"{record.subdir}/{record.file_name}", "sha256": (record.sha256 or b"").hex()}
            for record in asyncio.run(asyncio.wait_for(solving, seconds))  # noqa: TID251  (not our API)
            if record.name.normalized.partition("_linux")[0] not in _UNUSED
        ]
        return Lock(architecture, tuple(sorted(msgspec.convert(found, list[Package]))))
    except Exception as error:  # The library's errors have no common base class.
        reason = str(error).partition("\n")[0] or f"no response within {seconds:.0f} s"
        raise errors.BundleError(
            f"cannot look up Python {VERSION} in {mirror or CHANNEL}: {reason}", hint=_hint()
        ) from error


def _hint() -> str:
    return "set https_proxy if this computer needs one, or name a mirror in software.conda_mirror"


def read_locks(state: states.ClusterState) -> dict[str, Lock]:
    """Return the cluster's locks by CPU architecture. Raises: errors.StateError."""
    path = state.root / _LOCK_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, Lock])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{path} is damaged: {error}", hint=f"remove it, and run: {UPDATE_COMMAND}"
        ) from error


def write_locks(state: states.ClusterState, locks: Mapping[str, Lock]) -> bool:
    """Record what a verified cluster runs. Return whether that has changed."""
    current = read_locks(state)
    if has_changed := (merged := current | dict(locks)) != current:
        states.write_atomic(state.root / _LOCK_FILE, msgspec.json.format(msgspec.json.encode(merged)))
    return has_changed


def choose_locks(
    settings: software.SoftwareSettings,
    state: states.ClusterState,
    architectures: Collection[str],
    *,
    updates: bool = False,
) -> dict[str, Lock]:
    """Return the newer of the release's and the cluster's packages. Only `updates` asks the channel.

    An air gap file has the release's. Raises: errors.BundleError, errors.StateError.
    """
    # Preflight refuses other CPUs.
    chosen = {name: pinned(name) for name in architectures if name in _PLATFORMS}
    if settings.air_gap:
        return chosen
    for architecture, own in read_locks(state).items():
        if architecture in chosen and own.python == VERSION and not chosen[architecture].updates_of(own):
            chosen[architecture] = own
    for architecture in list(chosen) if updates else ():
        if (candidate := newest(architecture, settings.conda_mirror)).updates_of(chosen[architecture]):
            chosen[architecture] = candidate
    return chosen


def describe_changes(state: states.ClusterState, chosen: Mapping[str, Lock]) -> Iterator[str]:
    """Yield a line for each architecture whose machines get another build. Raises: errors.StateError."""
    for architecture, old in read_locks(state).items():
        if added := [item for item in chosen.get(architecture, old).packages if item not in old.packages]:
            names = ", ".join(f"{item.name} {item.version}" for item in added)
            yield f"install another build of the services' Python for {architecture}: {names}"


def fetch(lock: Lock, mirror: str, store: cache.Cache, progress: Callable[[str], None]) -> dict[str, Path]:
    """Return the verified packages by file name. Raises: errors.BundleError."""

    def fetch_package(package: Package) -> Path:
        return verified_downloads.fetch_verified(
            (f"{(mirror or CHANNEL).rstrip('/')}/{package.path}",),
            package.sha256,
            store,
            progress,
            name=f"{package.name} {package.version} for {software.ARCHITECTURES[lock.architecture]}",
            hint=_hint(),
        )

    files = fan_out.run(fetch_package, lock.packages, limit=_DOWNLOADS_AT_ONCE)
    return {package.file_name: file for package, file in zip(lock.packages, files, strict=True)}


def update_notes(
    settings: software.SoftwareSettings, state: states.ClusterState, now: datetime.datetime
) -> Iterator[str]:
    """Yield a line if the channel has newer packages than the cluster. It is asked once a day."""
    for lock in () if settings.air_gap else read_locks(state).values():

        def check(directory: Path, lock: Lock = lock) -> None:
            try:
                updates = newest(lock.architecture, settings.conda_mirror, _CHECK_SECONDS).updates_of(lock)
            except errors.BundleError as error:
                note = f"could not be checked for updates: {error.message}"
            else:
                names = ", ".join(updates)
                note = f"has a newer build ({names}). Roll it out with: {UPDATE_COMMAND}" if updates else ""
            (directory / "note").write_text(note)

        key = [msgspec.to_builtins(lock), settings.conda_mirror, f"{now:%F}"]
        try:
            entry = cache.Cache(cache.default_root()).get_or_build("python-checks", key, check)
            note = (entry / "note").read_text()
        except OSError as error:  # The cluster's status matters more, also when this disk is full.
            note = f"could not be checked for updates: {error}"
        if note:
            yield f"The services' Python for {lock.architecture} {note}"
