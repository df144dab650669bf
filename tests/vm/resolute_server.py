"""An Ubuntu 26.04 server with Ubuntu's kernel, whose administrator needs a password for sudo-rs."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tests.vm import qemu

RELEASE = "resolute"
PREFIX = "10.79.207"
USER, PASSWORD = "ubuntu", "s3cret pass'word"
#: apt is slow under emulation, so `up` only has to install HAProxy and keepalived. etcd, containerd, runc and
#: the CNI plugins come from releases.
_PACKAGES = (
    *("linux-image-virtual", "sudo-rs", "systemd-resolved"),
    *("iptables", "nftables", "ipset", "conntrack", "ethtool", "socat", "util-linux", "mount"),
)
_ADD_USER = f"""
useradd --create-home --groups sudo --shell /bin/bash {USER}
chpasswd
cp -r /root/.ssh /home/{USER}/
chown -R {USER}: /home/{USER}/.ssh
"""


@contextlib.contextmanager
def running(directory: Path) -> Iterator[qemu.Server]:
    tree = directory / "tree"
    qemu.copy_installation(RELEASE, "amd64", _PACKAGES, tree)
    server = qemu.Server(directory, RELEASE, PREFIX)
    with server.running(tree, RELEASE, "amd64"):
        server.run_shell(_ADD_USER, text=f"{USER}:{PASSWORD}\n")
        yield server
