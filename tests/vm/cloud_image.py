"""Builds a cloud image of Debian 13 with mmdebstrap, for tests that cannot download Debian's own.

Like Debian's image, it has GRUB, cloud-init, netplan, systemd-resolved, AppArmor and cgroup v2. It also has
swap, project quotas and an outdated kernel. apt is slow under emulation, so of the packages that
`up` installs it lacks only conntrack. etcd, containerd, runc and the CNI plugins come from releases.

    python -m tests.vm.cloud_image
"""

import hashlib
import os
import struct
import subprocess
import tempfile
from pathlib import Path

import msgspec

from kubeforge.providers.local import image

RELEASE = "trixie"
_CACHE = Path(__file__).parents[2] / ".cache/vm"
_SCRIPT = Path(__file__).with_name("customize.sh")
_PACKAGES = (
    *("apt", "systemd-sysv", "systemd-resolved", "libpam-systemd", "dbus", "udev", "kmod", "procps", "sudo"),
    *("openssh-server", "python3", "python3-apt", "ca-certificates", "curl", "iproute2", "apparmor", "zstd"),
    *(
        "cloud-init",
        "cloud-guest-utils",
        "netplan.io",
        "fdisk",
        "e2fsprogs",
        "initramfs-tools",
        "grub-pc-bin",
    ),
    *("iptables", "nftables", "ipset", "ethtool", "socat", "util-linux", "mount"),
)
_MIB, _SECTOR = 1 << 20, 512
_ROOT_BYTES, _SWAP_BYTES = 2048 * _MIB, 256 * _MIB


def ensure_image() -> Path:
    """Returns the qcow2 file, which is built once for each recipe."""
    recipe = hashlib.sha256(_SCRIPT.read_bytes() + " ".join(_PACKAGES).encode()).hexdigest()[:12]
    target = _CACHE / f"{RELEASE}-{recipe}.qcow2"
    if target.exists():
        return target
    _CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=_CACHE) as directory:
        tree, disk, partial = (Path(directory, name) for name in ("tree", "disk", "partial"))
        spec = msgspec.structs.replace(image.image_spec("bare", RELEASE), packages=_PACKAGES)
        changes = {"-": str(tree), "--format=tar": "--skip=cleanup/apt/lists"}
        # In a mount namespace, so that an interrupted build leaves nothing mounted in the directory.
        _run("unshare", "--mount", *(changes.get(word, word) for word in image.build_command(spec, _SCRIPT)))
        _write_disk(tree, disk)
        _run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", disk, partial)
        partial.replace(target)
    return target


def _write_disk(tree: Path, disk: Path) -> None:
    """Writes GRUB, a swap partition and the root partition, without a loop device."""
    root_start = _MIB + _SWAP_BYTES
    table = b"".join(
        struct.pack("<B3xB3xII", flags, kind, start // _SECTOR, size // _SECTOR)
        for flags, kind, start, size in ((0, 0x82, _MIB, _SWAP_BYTES), (0x80, 0x83, root_start, _ROOT_BYTES))
    )
    code = (tree / "usr/lib/grub/i386-pc/boot.img").read_bytes()[:446]
    boot = code + table.ljust(64, b"\0") + b"\x55\xaa" + (tree / "boot/grub/core.img").read_bytes()
    disk.touch(mode=0o600)
    os.truncate(disk, _SWAP_BYTES)
    _run("mkswap", "--label=swap", disk)
    with disk.open("rb") as file:
        swap_header = file.read(_MIB)
    disk.write_bytes(boot.ljust(_MIB, b"\0") + swap_header)
    os.truncate(disk, root_start + _ROOT_BYTES)
    _run(
        "mkfs.ext4",
        "-qF",
        "-L",
        "root",
        "-E",
        f"offset={root_start}",
        "-d",
        tree,
        disk,
        f"{_ROOT_BYTES >> 10}k",
    )
    _run("tune2fs", "-O", "project", "-Q", "prjquota", f"{disk}?offset={root_start}")


def _run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True)


if __name__ == "__main__":
    print(ensure_image())
