"""The `software` setting, and the pinned releases of etcd, containerd, runc, the CNI plugins and the tools.

Source of the checksums: the tables in kubespray, which repeat what each project publishes with its release.
Those of etcd 3.7, restic, kubectl and crictl come from several other projects that agree with each other.
"""

import re
from collections.abc import Iterator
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
PINNED = {
    ("etcd", "3.4.13"): {
        "amd64": "2ac029e47bab752dacdb7b30032f230f49e2f457cbc32e8f555c2210bb5ff107",
        "arm64": "1934ebb9f9f6501f706111b78e5e321a7ff8d7792d3d96a76e2d01874e42a300",
    },
    ("etcd", "3.5.33"): {
        "amd64": "5025b5b24d81a9616b6e284ccd439b9a3df055ef8fdcdc142af3ec8f6a3b3c95",
        "arm64": "0764c5c0acef155f4bfa0487791cc5776adef66315bf16ec0653883bfd463a90",
    },
    ("etcd", "3.6.14"): {
        "amd64": "ffe840ff9295808e88cce2794a18a5ac87f12a5203c8314d0bf6aa119b41bac5",
        "arm64": "fa1b80565ee6fc2df1ae6f57a508b221f3ecc7d591c317c581cd8281b0842b3e",
    },
    ("etcd", "3.7.1"): {
        "amd64": "e8cd3fa8064c98137c5dbd78b76f969417ace84efb83c481041d7a52ffdd8fb9",
        "arm64": "d7e25e08f694b6ed7792fc7b7a891fe2c3f3d3dccfe2f3bfdb1547b0eb75b6da",
    },
    ("containerd", "2.3.4"): {
        "amd64": "9d68969855fbf676cdb8ed758e420fb048d61f984f61de3e53eddfebe484d168",
        "arm64": "a985fbb7e18fc0362d31a055338f5d7b0e087a3e27f14c70d1c5965399a29f95",
    },
    ("runc", "1.4.3"): {
        "amd64": "f6ae8efc0fa40079e1475e97cbe9d1bd3f106a28d6af78a11d9f1bd565515e60",
        "arm64": "633301e2e32f8a5ad54031aab4901eb00308bec677dd15faa2751e8f9dab5ca4",
    },
    ("cni_plugins", "1.9.1"): {
        "amd64": "b98f74a0f8522f0a83867178729c1aa70f2158f90c45a2ca8fa791db1c76b303",
        "arm64": "56171987d3947707c3563db2f4001bccaf50fd63468611b9f3cbecb1375ee7ec",
    },
    ("restic", "0.18.1"): {
        "amd64": "680838f19d67151adba227e1570cdd8af12c19cf1735783ed1ba928bc41f363d",
        "arm64": "87f53fddde38764095e9c058a3b31834052c37e5826d2acf34e18923c006bd45",
    },
    ("kubectl", "1.37.0"): {
        "amd64": "6129359f4e1f3848a5572ccb0b26cf28b8ca08cef38c95a765b2f64a2c961a2f",
        "arm64": "922df28df248cc00a9e025f947704f1d1482de64ece54cfe57e61f19eaf1eef3",
    },
    ("kubectl_darwin", "1.37.0"): {
        "amd64": "d5276c0f4fde77fc446070290f345944a7f1fda153df6b960e5fde93b7a9bccd",
        "arm64": "583beedaebe422e71d3f1a96acef8b1fef86ea2f09a45ad01aa6c9ce287c1380",
    },
    ("crictl", "1.37.0"): {
        "amd64": "67c983ee8a6bbce73d39a186e633c5fe4f8a70e62171ac3bd92a9c1b2c601670",
        "arm64": "c9dfdf9ebc353a0027c88622206a5e90ee6f0e78cfabf1a9ef4dc575298fd555",
    },
}
"""SHA-256 by architecture. The older etcd versions are the intermediate steps of an upgrade, and 3.7 is what
kubeadm 1.37 installs.
"""

Version = Annotated[
    str, msgspec.Meta(pattern=r"^v?[0-9]+\.[0-9]+\.[0-9]+$", description="a full version like 3.6.14")
]
Problems = Iterator[tuple[tuple[str, ...], str]]
_CHECKSUM = re.compile(r"(?:sha256:)?([0-9a-f]{64})|(?:sha512:)?([0-9a-f]{128})")
_KEY = re.compile(rf"({'|'.join(URLS)})-[0-9]+\.[0-9]+\.[0-9]+-(amd64|arm64)")


class Versions(msgspec.Struct, frozen=True, kw_only=True):
    """The version of each program. One that is not pinned needs an entry in `checksums`."""

    etcd: Version = "3.6.14"
    """The etcd release, from 3.4 to 3.7."""
    containerd: Version = "2.3.4"
    """The containerd release."""
    runc: Version = "1.4.3"
    """The runc release."""
    cni_plugins: Version = "1.9.1"
    """The reference CNI plugins' release."""
    restic: Version = "0.18.1"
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
    """Return the pinned etcd release of each minor version, oldest first."""
    return {parse_version(version)[:2]: version for program, version in PINNED if program == "etcd"}


def expected_checksum(settings: SoftwareSettings, release: Release) -> str:
    """Return the SHA-256 or SHA-512 that the file must have, or "" if none is known."""
    pinned_checksum = PINNED.get((release.program, release.version), {}).get(release.arch, "")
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
