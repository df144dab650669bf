"""The `software` setting, and the pinned releases of etcd, containerd, runc, the CNI plugins and the tools.

Source of the checksums: the tables in kubespray, which repeat what each project publishes with its release.
`scripts/pins.py` copies them. Those of restic and of kubectl for macOS come from several other projects that
agree with each other.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Literal

import msgspec

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
"""The names in release files, by the kernel's name."""
URLS = {
    "etcd": "https://github.com/etcd-io/etcd/releases/download/v{version}/etcd-v{version}-linux-{arch}.tar.gz",
    "containerd": (
        "https://github.com/containerd/containerd/releases/download/v{version}/"
        "containerd-{version}-linux-{arch}.tar.gz"
    ),
    "runc": "https://github.com/opencontainers/runc/releases/download/v{version}/runc.{arch}",
    "cni_plugins": (
        "https://github.com/containernetworking/plugins/releases/download/v{version}/"
        "cni-plugins-linux-{arch}-v{version}.tgz"
    ),
    "restic": "https://github.com/restic/restic/releases/download/v{version}/restic_{version}_linux_{arch}.bz2",
    "kubernetes": "https://dl.k8s.io/v{version}/kubernetes-server-linux-{arch}.tar.gz",
    "kubectl": "https://dl.k8s.io/release/v{version}/bin/linux/{arch}/kubectl",
    "kubectl_darwin": "https://dl.k8s.io/release/v{version}/bin/darwin/{arch}/kubectl",
    "crictl": (
        "https://github.com/kubernetes-sigs/cri-tools/releases/download/v{version}/"
        "crictl-v{version}-linux-{arch}.tar.gz"
    ),
}
PINS_FILE = Path(__file__).with_name("pins.json")


class Pins(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The SHA-256 of a program's `releases`, by version and architecture, oldest first.

    Former defaults stay, because inventories name them. The older etcd versions are the steps of an upgrade.
    """

    default: str = ""
    releases: dict[str, dict[str, str]]


PINS = msgspec.json.decode(PINS_FILE.read_bytes(), type=dict[str, Pins])

Version = Annotated[
    str, msgspec.Meta(pattern=r"^v?[0-9]+\.[0-9]+\.[0-9]+$", description="a full version like 3.6.14")
]
Problems = Iterator[tuple[tuple[str, ...], str]]
_CHECKSUM = re.compile(r"(?:sha256:)?([0-9a-f]{64})|(?:sha512:)?([0-9a-f]{128})")
_KEY = re.compile(rf"({'|'.join(URLS)})-[0-9]+\.[0-9]+\.[0-9]+-(amd64|arm64)")


class Versions(msgspec.Struct, frozen=True, kw_only=True):
    """The version of each program. One that is not pinned needs an entry in `checksums`."""

    etcd: Version = PINS["etcd"].default
    """The etcd release, from 3.4 to 3.7."""
    containerd: Version = PINS["containerd"].default
    """The containerd release."""
    runc: Version = PINS["runc"].default
    """The runc release."""
    cni_plugins: Version = PINS["cni_plugins"].default
    """The reference CNI plugins' release."""
    restic: Version = PINS["restic"].default
    """The restic release, for `backup.volumes`: 0.18 or newer."""


class SoftwareSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Where the programs that KubeForge does not write come from."""

    source: Literal["distribution", "upstream"] = "distribution"
    """[Where they come from](software.md): `distribution` or `upstream`. `kubeforge init` writes
    `upstream`."""
    mirror: str = ""
    """A directory or URL that has the release files."""
    versions: Versions = Versions()
    """The version of each program."""
    checksums: dict[str, str] = {}
    """SHA-256 or SHA-512 of other releases, by keys like `etcd-3.6.15-amd64`."""
    air_gap: str = ""
    """The file from `kubeforge air-gap save`, which [replaces all downloads](air-gap.md)."""
    system_packages: Literal["auto", "distribution", "bundled"] = "auto"
    """Where [the network tools](distributions.md) come from. `auto` takes the distribution's
    packages on Debian and Ubuntu, and the bundled ones elsewhere."""
    debian_mirror: str = ""
    """The URL of the Debian mirror from which the admin host takes the bundled packages and restic."""
    conda_mirror: str = ""
    """The URL of the conda-forge mirror from which the admin host takes [Python](software.md#python)."""


class Release(msgspec.Struct, frozen=True, order=True):
    """One release file of a program. `arch` is amd64 or arm64."""

    program: str
    version: str
    arch: str

    @property
    def checksum_key(self) -> str:
        """Its name in `software.checksums`."""
        return f"{self.program}-{self.version}-{self.arch}"

    @property
    def url(self) -> str:
        return URLS[self.program].format(version=self.version, arch=self.arch)


def parse_version(version: str) -> tuple[int, ...]:
    """Return major, minor and patch of a version such as `v1.34.3` or `1.6.20~ds1`.

    A machine can report any number of digits, and Python refuses to convert too many.
    """
    return tuple(int(number[:18]) for number in re.findall(r"[0-9]+", version)[:3])


def etcd_versions() -> dict[tuple[int, ...], str]:
    """Return the newest pinned etcd release of each minor version, oldest first."""
    return {parse_version(version)[:2]: version for version in PINS["etcd"].releases}


def expected_checksum(settings: SoftwareSettings, release: Release) -> str:
    """Return the SHA-256 or SHA-512 that the file must have, or "" if none is known."""
    pinned = PINS[release.program].releases if release.program in PINS else {}
    pinned_checksum = pinned.get(release.version, {}).get(release.arch, "")
    return settings.checksums.get(release.checksum_key, pinned_checksum).strip().lower().rpartition(":")[2]


def validate_air_gap(settings: SoftwareSettings, provider: str) -> Iterator[str]:
    """Yield each reason why `air_gap` cannot keep this cluster off the network."""
    if not settings.air_gap:
        return
    if "://" in settings.air_gap:
        yield "expected a file on this computer, not a URL"
    if provider != "none":
        yield f"provider {provider} downloads images and programs for its machines; use existing machines"
    is_self_contained = (settings.system_packages, settings.source) == ("bundled", "upstream")
    if not is_self_contained and settings.system_packages != "distribution":
        yield (
            "machines without a network need software.system_packages: bundled and software.source: "
            "upstream; if they have an apt mirror, set software.system_packages: distribution instead"
        )


def validate_settings(settings: SoftwareSettings) -> Problems:
    """Yield each error with its keys below `software`."""
    for key, value in settings.checksums.items():
        if not _KEY.fullmatch(key):
            yield ("checksums", key), f"write the key like etcd-3.6.14-amd64, for one of {', '.join(URLS)}"
        elif not _CHECKSUM.fullmatch(value.strip().lower()):
            yield ("checksums", key), "expected a SHA-256 or SHA-512 checksum in hexadecimal"
    if "://" in settings.mirror and not re.match(r"https?://[^/@\s]+(/\S*)?$", settings.mirror):
        yield ("mirror",), "expected a directory, or an http or https URL without credentials"
    if not re.fullmatch(r"(https?://[^/@\s]+/\S+)?", settings.debian_mirror):
        yield ("debian_mirror",), "expected a URL without credentials, like http://mirror.example.com/debian"
    if not re.fullmatch(r"(https?://[^/@\s]+/\S+)?", settings.conda_mirror):
        yield ("conda_mirror",), "expected a URL without credentials, like https://example.com/conda-forge"
    if settings.source == "distribution" and settings.versions != Versions():
        yield ("versions",), "the distribution decides the versions; set source: upstream, or remove this"
    if parse_version(settings.versions.etcd)[:2] not in etcd_versions():
        yield ("versions", "etcd"), "KubeForge supports etcd 3.4 to 3.7"
    if parse_version(settings.versions.restic) < (0, 18):
        yield ("versions", "restic"), "KubeForge needs restic 0.18 or newer; remove this to get the default"
