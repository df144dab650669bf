"""A private libvirtd, so that tests never see or change the VMs of the computer that they run on.

It is the distribution's daemon, in a mount namespace where libvirt's directories are below ``directory``.
VMs outlive the daemon, and the next one in the same directory finds them again.
"""

import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.providers.libvirt.virsh import Virsh
from kubeforge.providers.local import command, keys
from tests.e2e.cluster import eventually

_PROGRAMS = ("libvirtd", "virsh", "qemu-system-x86_64", "qemu-img", "dnsmasq")
_DIRECTORIES = {"etc": "/etc", "run": "/run", "lib": "/var/lib", "log": "/var/log", "cache": "/var/cache"}
#: QEMU runs unprivileged as usual, but without what needs systemd or a second daemon.
_QEMU = 'stdio_handler = "file"\ncgroup_controllers = []\nnamespaces = []\nsecurity_driver = "none"\n'


@contextlib.contextmanager
def _background_process(arguments: list[str], log: Path) -> Iterator[None]:
    with log.open("ab") as output, subprocess.Popen(arguments, stdout=output, stderr=output) as process:
        try:
            yield
        finally:
            process.terminate()


def _connect_when_ready(uri: str, log: Path) -> Virsh:
    eventually(lambda: command.succeeds(["virsh", "-c", uri, "list"]), seconds=120, what=f"{uri}; see {log}")
    return Virsh(uri)


def _kvm_is_unusable() -> bool:
    """Whether there is a KVM device that QEMU cannot open, or on which an ordinary image does not boot."""
    device = Path("/dev/kvm")
    if not device.exists():
        return False
    # PVM provides the device without hardware support, for guest kernels that were built for it.
    return Path("/sys/module/kvm_pvm").exists() or not command.succeeds(
        ["runuser", "--user=libvirt-qemu", "--", "test", "-w", str(device)]
    )


@contextlib.contextmanager
def running_libvirtd(directory: Path) -> Iterator[Virsh]:
    if os.geteuid() or not all(map(shutil.which, _PROGRAMS)):
        pytest.skip(f"needs root and {', '.join(_PROGRAMS)}; see scripts/test-packages.sh")
    script = 'cd "$0"'
    for name, parent in _DIRECTORIES.items():
        (directory / name).mkdir(parents=True, exist_ok=True)
        script += f" && mkdir -p {parent}/libvirt && mount --bind {name} {parent}/libvirt"
    (directory / "log/qemu").mkdir(exist_ok=True)
    (directory / "etc/qemu.conf").write_text(_QEMU)
    (directory / "etc/libvirtd.conf").write_text('auth_unix_rw = "none"\nunix_sock_rw_perms = "0700"\n')
    if _kvm_is_unusable():
        # libvirt would offer KVM all the same. Hide it from this daemon, so that it emulates.
        (directory / "no-kvm").touch(mode=0o600)
        script += " && mount --bind no-kvm /dev/kvm"
    script += " && exec libvirtd --pid-file /run/libvirt/libvirtd.pid"
    log = directory / "libvirtd.log"
    with _background_process(["unshare", "--mount", "sh", "-c", script, str(directory)], log):
        yield _connect_when_ready(f"qemu+unix:///system?socket={directory}/run/libvirt-sock", log)


@contextlib.contextmanager
def connect_over_ssh(directory: Path) -> Iterator[Virsh]:
    """The daemon that is running in ``directory``, through an SSH server on the loopback interface."""
    if not shutil.which("sshd"):
        pytest.skip("needs openssh-server")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    key, log, client = directory / "key", directory / "sshd.log", directory / "ssh"
    (directory / "known_hosts").write_text(f"[127.0.0.1]:{port} {keys.load_or_generate(key).public}\n")
    ssh_options = f"-F /dev/null -i {key} -oUserKnownHostsFile={directory}/known_hosts"
    client.write_text(f'#!/bin/sh\nexec ssh -oKexAlgorithms=curve25519-sha256 {ssh_options} "$@"\n')
    client.chmod(0o700)
    Path("/run/sshd").mkdir(exist_ok=True)
    options = (
        *(f"ListenAddress=127.0.0.1:{port}", f"HostKey={key}", f"AuthorizedKeysFile={key}.pub"),
        *("AuthenticationMethods=publickey", "StrictModes=no", "PidFile=none", f"SetEnv=HOME={directory}"),
    )
    pid = (directory / "run/libvirtd.pid").read_text().strip()
    server = ["nsenter", "--mount", f"--target={pid}", str(shutil.which("sshd")), "-De", "-f/dev/null"]
    with _background_process([*server, *(f"-o{option}" for option in options)], log):
        yield _connect_when_ready(f"qemu+ssh://root@127.0.0.1:{port}/system?command={client}", log)
