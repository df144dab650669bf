"""Builds the bundled system packages for both architectures, and runs their programs."""

import platform
import re
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from kubeforge.config import software
from kubeforge.software.base_tree import build
from kubeforge.software.base_tree import locks as base_tree

PROGRAMS = {
    "bin/python3 -I -c 'import sqlite3, ssl, os; print(os.uname().machine)'": "{}",
    "bin/haproxy -v": "HAProxy version 3",
    "bin/keepalived --version": "configure options",
    "bin/bird --version": "BIRD version 2",
    "bin/ip -V": "iproute2",
    "bin/wg --version": "wireguard-tools",
    "bin/tar --version": "GNU tar",
    # The emulator has no netfilter sockets, so these may only report that.
    "bin/conntrack --version": "conntrack v",
    "libexec/nft --version": "nftables v1|Netlink socket",
    "libexec/xtables-nft-multi iptables --version": "iptables",
}


@pytest.mark.parametrize("architecture", software.ARCHITECTURES)
def test_programs_run_from_the_trees_directory(architecture):
    emulator = "" if architecture == platform.machine() else shutil.which(f"qemu-{architecture}")
    assert emulator is not None, "install the package qemu-user"
    inventory = SimpleNamespace(settings=SimpleNamespace(software=software.SoftwareSettings()))
    tree = base_tree.fetch_tree(inventory, architecture, print)
    script = f"""
        mount -t tmpfs tmpfs /opt; mkdir -p {tree.lock.location}; cd {tree.lock.location}
        gzip -d <{tree.directory / build.ARCHIVE} | {emulator} {tree.directory / build.UNPACKER} tar -x
    """
    script += "".join(f"\n{emulator} {command} 2>&1 || true; echo the end" for command in PROGRAMS)
    result = subprocess.run(
        ["unshare", "--mount", "sh", "-ec", script], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    for expected, output in zip(PROGRAMS.values(), result.stdout.split("the end"), strict=False):
        assert re.search(expected.format(architecture), output), output
