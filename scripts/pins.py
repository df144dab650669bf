"""Compares the pinned releases with kubespray's table of checksums, and adds the newer ones.

    python -m scripts.pins kubespray/roles/kubespray_defaults/vars/main/checksums.yml

Each pinned minor version gets its newest patch release, and so do the defaults. A newer minor version is
only named, because it may change a data format or the configuration. `--minor PROGRAM` takes it.
"""

import argparse
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec
import yaml

from kubeforge.config import software
from kubeforge.config.software import Pins, parse_version

TABLES = {
    "etcd": "etcd_binary_checksums",
    "containerd": "containerd_archive_checksums",
    "runc": "runc_checksums",
    "cni_plugins": "cni_binary_checksums",
    "kubectl": "kubectl_checksums",
    "crictl": "crictl_checksums",
}
type Releases = dict[str, dict[str, str]]


def releases_in(table: Mapping[str, Mapping[str, str]]) -> Releases:
    """Return the releases that have all our architectures, oldest first."""
    architectures = software.ARCHITECTURES.values()
    versions = set.intersection(*(set(table[arch]) for arch in architectures))
    return {
        version: {arch: table[arch][version].removeprefix("sha256:") for arch in architectures}
        for version in sorted(versions, key=parse_version)
    }


def update(pins: Pins, published: Releases, *, takes_minor: bool) -> Iterator[str]:
    """Change `pins`, and yield what is new.

    Raises: ValueError if a pinned checksum differs, because one of the two is wrong.
    """
    if wrong := [name for name, sums in pins.releases.items() if published.get(name, sums) != sums]:
        raise ValueError(f"kubespray has another checksum for {', '.join(wrong)}")
    known = sorted(published | pins.releases, key=parse_version)
    newest = {parse_version(version)[:2]: version for version in known}
    minors = {parse_version(version)[:2] for version in pins.releases}
    for minor in sorted(minors | {max(newest)} if takes_minor else minors):
        if (version := newest[minor]) not in pins.releases:
            pins.releases[version] = published[version]
            yield f"added {version}"
    pins.releases = {version: pins.releases[version] for version in known if version in pins.releases}
    if pins.default:
        default = known[-1] if takes_minor else newest[parse_version(pins.default)[:2]]
        if default != pins.default:
            pins.default = default
            yield f"the default is now {default}"
    if known[-1] not in pins.releases:
        yield f"{known[-1]} is a newer minor version; read its release notes, and take it with --minor"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("checksums", type=Path)
    parser.add_argument("--minor", action="append", choices=TABLES, default=[])
    options = parser.parse_args()
    tables = yaml.load(options.checksums.read_bytes(), yaml.BaseLoader)
    for program, pins in software.PINS.items():
        if program not in TABLES:
            print(f"{program}: kubespray has no table; look for a newer release yourself")
            continue
        try:
            for line in update(
                pins, releases_in(tables[TABLES[program]]), takes_minor=program in options.minor
            ):
                print(f"{program}: {line}")
        except ValueError as error:
            sys.exit(f"{program}: {error}; nothing was changed")
    software.PINS_FILE.write_bytes(msgspec.json.format(msgspec.json.encode(software.PINS)) + b"\n")


if __name__ == "__main__":
    main()
