"""The README's commands on a host like our users': kernel modules, cgroup v2, systemd, and a reboot.

The tests run in order on one VM.
"""

import json
import subprocess
from collections.abc import Iterator

import pytest

from kubeforge.providers.local import host_kernel
from tests.e2e.cluster import container, eventually, pod
from tests.vm import qemu, stock_host
from tests.vm.machine import SLOW
from tests.vm.stock_host import CLONE, INVENTORY

_KUBECTL = f"kubectl --kubeconfig={CLONE}/inventories/.kubeforge/single/admin.conf"
_KUBEFORGE = f"cd {CLONE}; KUBEFORGE_INVENTORY={INVENTORY} .venv/bin/kubeforge"
#: Counters, and the settings that follow from forwarding or belong to a network interface.
_VOLATILE = (
    *("fs.dentry-state", "fs.file-nr", "fs.inode-", "fs.quota.", "kernel.ns_last_pid", "kernel.pty.nr"),
    *("kernel.random.", "kernel.perf_event_max_sample_rate", "net.netfilter.", "user.max_inotify_"),
    *("net.ipv4.conf.", "net.ipv6.conf.", "net.ipv4.neigh.", "net.ipv6.neigh.", "net.ipv4.tcp_fastopen_key"),
)
#: Values that differ from those in a machine's /usr/lib/sysctl.d.
_OWN_SYSCTLS = "kernel.pid_max=1000000 fs.protected_regular=0"


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[qemu.Server]:
    directory = tmp_path_factory.mktemp("host")
    stock_host.prepare(directory / "tree")
    server = qemu.Server(directory, "stock-host", "10.79.204")
    with server.running(directory / "tree", stock_host.RELEASE, "amd64"):
        yield server


def _run_make(host: qemu.Server, target: str) -> None:
    command = host.ssh_command(f"cd {CLONE}; make {target} INVENTORY={INVENTORY}")
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=6 * SLOW)


def _sysctls(host: qemu.Server) -> dict[str, str]:
    pairs = (line.split(" =", 1) for line in host.run_shell("sysctl --all 2>/dev/null || true").splitlines())
    return {pair[0]: pair[1] for pair in pairs if len(pair) == 2 and not pair[0].startswith(_VOLATILE)}


def _changed_sysctls(host: qemu.Server, before: dict[str, str]) -> set[str]:
    now = _sysctls(host)
    return {name for name, value in before.items() if now.get(name) != value}


@pytest.fixture(scope="module")
def boot_sysctls() -> dict[str, str]:
    """The host's settings before the `up` of the current boot."""
    return {}


def test_make_up_loads_modules_and_changes_only_the_documented_settings(host: qemu.Server) -> None:
    assert host.run_shell("stat -fc %T /sys/fs/cgroup") == "cgroup2fs"
    host.run_shell(f"test ! -e /proc/sys/net/bridge; test ! -e /usr/bin/podman; sysctl {_OWN_SYSCTLS}")
    before = _sysctls(host)
    _run_make(host, "up")
    documented = {name.replace("/", ".") for name in host_kernel.SYSCTL_MINIMUMS}
    assert _changed_sysctls(host, before) <= documented
    assert host.run_shell("sysctl --values net.bridge.bridge-nf-call-iptables") == "0"
    assert host.run_shell("head -n 1 /proc/sys/fs/binfmt_misc/example") == "enabled"


def test_pod_writes_to_pvc_and_has_its_memory_limit(host: qemu.Server) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec}
    fields = {
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "resources": {"limits": {"memory": "64Mi"}},
    }
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    writer = pod("writer", container("sleep", "infinity", **fields), volumes=volumes)
    host.run_shell(f"{_KUBECTL} create -f -", text=json.dumps(pvc) + json.dumps(writer))
    host.run_shell(f"{_KUBECTL} wait --for=condition=Ready --timeout={SLOW}s pod/writer")
    host.run_shell(f"{_KUBECTL} exec writer -- sh -c 'echo kept >/data/file; sync'")
    assert host.run_shell(f"{_KUBECTL} exec writer -- cat /sys/fs/cgroup/memory.max") == str(64 << 20)


def test_make_up_after_reboot_keeps_data_on_host_with_vpn_and_firewalld(
    host: qemu.Server, boot_sysctls: dict[str, str]
) -> None:
    host.reboot()
    gateway = host.network.gateway
    host.run_shell(f"ip route add 0.0.0.0/1 via {gateway}; ip route add 128.0.0.0/1 via {gateway}")
    host.run_shell("systemctl start firewalld; until firewall-cmd --state; do sleep 5; done")
    boot_sysctls.update(_sysctls(host))
    assert "start the machine" in host.run_shell(f"{_KUBEFORGE} plan", expect=None)
    _run_make(host, "up")
    read_command = f"{_KUBECTL} exec writer -- cat /data/file"
    assert (
        eventually(lambda: host.run_shell(read_command, expect=None), seconds=SLOW, what="the pod") == "kept"
    )
    host.run_shell(f"{_KUBEFORGE} ssh node1 ping -c 1 -W 30 {gateway}")


def test_up_loads_the_modules_of_wireguard_and_ipvs(host: qemu.Server) -> None:
    settings = r"s/^\( *\)datastore: sqlite/&\n\1proxy_mode: ipvs\n\1network: {encryption: wireguard}/"
    host.run_shell(f"cd {CLONE}; sed '{settings}' {INVENTORY} >inventories/modules.yml")
    host.run_shell(f"{_KUBEFORGE} up -i inventories/modules.yml --until provision")
    host.run_shell(f"{_KUBEFORGE} ssh node1 ls -d /sys/module/wireguard /sys/module/ip_vs")


def test_make_down_reverts_the_host(host: qemu.Server, boot_sysctls: dict[str, str]) -> None:
    _run_make(host, "down")
    assert boot_sysctls
    assert _changed_sysctls(host, boot_sysctls) == set()
    assert (
        host.run_shell(
            "podman ps --all --quiet; podman volume ls --quiet; ip netns; ip -o link show type bridge"
        )
        == ""
    )
    assert host.run_shell("firewall-cmd --zone=trusted --list-interfaces") == ""
    assert "kubeforge" not in host.run_shell("iptables-save; ls /sys/fs/cgroup")
    host.run_shell("test ! -e /proc/sys/net/bridge; test -e /proc/sys/fs/binfmt_misc/example")
