"""Nodes for a change of the CNI plugin: network and mount namespaces on one link, reached over SSH.

They have no systemd and no container runtime. Their `systemctl`, and the Python of their services, only
record their arguments.
"""

import contextlib
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeforge import progress
from kubeforge.inventory import model
from kubeforge.migrations import interface
from kubeforge.state import local as states
from tests.component import netns
from tests.support.ssh_server import SshServer

PORT = 8080
_SETUP = """
set -e
mkdir -p $1/etc/kubeforge $1/etc/cni/net.d $1/etc/systemd/system
cp -a /etc/passwd /etc/group /etc/alternatives /etc/protocols $1/etc
mount --bind $1/etc /etc
for directory in /opt /run /var /usr/local; do mount -t tmpfs none $directory; done
mkdir -p /opt/kubeforge/venv/bin /opt/cni/bin /usr/local/bin /var/lib/kubeforge /var/lib/cni/results /var/log
printf '#!/bin/sh\\necho "$@" >>/var/calls\\n' >/usr/local/bin/systemctl
printf '#!/bin/sh\\ncase $2 in *routes.py) exec /usr/bin/python3 "$@" ;; esac\\n' >$2
printf 'shift 4; echo pods "$@" >>/var/calls; test ! -e /var/broken\\n' >>$2
chmod +x /usr/local/bin/systemctl $2
printf '[Service]\\nExecStart=/bin/kube-network \\\\\\n  --mode=routes\\nRestart=always\\n' >$3
touch /var/calls
echo ready
exec cat
"""
_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Node:
    def __init__(self, space: netns.Namespace, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.space = space
        paths = (directory, "/opt/kubeforge/venv/bin/python3", "/etc/systemd/system/kube-network.service")
        command = ["ip", "netns", "exec", space.name, "unshare", "--mount", "sh", "-c", _SETUP, "-", *paths]
        holder = cleanup.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        assert holder.stdout.readline() == b"ready\n"
        self._enter = ("nsenter", f"--target={holder.pid}", "--net", "--mount")
        server = SshServer({"PATH": _PATH}, login=f"{' '.join(self._enter)} {{}}")
        cleanup.callback(server.close)
        self.variables = {
            "ansible_host": "127.0.0.1",
            "ansible_port": server.port,
            "ansible_password": "secret",
        }

    def shell(self, script: str) -> str:
        return netns.run(*self._enter, "env", f"PATH={_PATH}", "sh", "-ec", script)

    def take_calls(self) -> list[str]:
        return self.shell("cat /var/calls; : >/var/calls").splitlines()

    def state(self) -> list[str]:
        """Its files, and its network without what the kernel generates."""
        script = """
        find /etc /opt /run /var -not -path '/etc/alternatives*' -not -name xtables.lock
        ip -br link | cut -d' ' -f1; ip rule; ip -6 rule
        nft list ruleset | grep -i -E 'cali|flannel|kubeforge' || :
        ip route show table all | grep -v -E '^(local|broadcast|anycast|multicast|fe80)'
        cat /proc/sys/net/ipv4/conf/all/rp_filter
        """
        return sorted(self.shell(script).splitlines())


class Nodes(dict[str, Node]):
    """`addresses` has each node's addresses with their prefix lengths."""

    def __init__(
        self, directory: Path, addresses: Mapping[str, list[str]], cleanup: contextlib.ExitStack
    ) -> None:
        self.namespaces = netns.Namespaces()
        cleanup.callback(self.namespaces.close)
        switch = self.namespaces.add("switch")
        switch.ip("link add br0 type bridge", "link set br0 up")
        for number, (name, cidrs) in enumerate(addresses.items()):
            space = self.namespaces.add(name)
            switch.ip(f"link add p{number} master br0 up type veth peer name eth0 netns {space.name}")
            space.ip(
                *(f"address add {cidr} dev eth0 nodad" for cidr in cidrs if ":" in cidr), "link set eth0 up"
            )
            space.ip(*(f"address add {cidr} dev eth0" for cidr in cidrs if ":" not in cidr))
            settings = ("ipv4.ip_forward=1", "ipv6.conf.all.forwarding=1", "ipv4.conf.all.rp_filter=1")
            space.exec("sysctl", *(f"net.{text}" for text in (*settings, "ipv6.conf.default.accept_dad=0")))
            self[name] = Node(space, directory / name, cleanup)
        self._addresses = addresses

    def groups(self) -> dict[str, Any]:
        """The inventory's groups."""
        hosts = [
            (name, node.variables | {"kubeforge_address": self._addresses[name][0].partition("/")[0]})
            for name, node in self.items()
        ]
        return {"control_plane": {"hosts": dict(hosts[:1])}, "workers": {"hosts": dict(hosts[1:])}}

    def add_pod(self, node: str, link: str, *addresses: str) -> netns.Namespace:
        """Start a server in a pod that has routes of its own, as with Calico."""
        pod = self.namespaces.add(link)
        pod.exec("sysctl", "net.ipv6.conf.default.accept_dad=0")
        self[node].space.ip(
            f"link add {link} address ee:ee:ee:ee:ee:ee up type veth peer name eth0 netns {pod.name}"
        )
        pod.ip("link set eth0 up")
        for address in addresses:
            gateway = "fe80::ecee:eeff:feee:eeee" if ":" in address else "169.254.1.1"
            self[node].space.ip(f"route add {address} dev {link}")
            pod.ip(
                f"address add {address} dev eth0", f"neigh add {gateway} lladdr ee:ee:ee:ee:ee:ee dev eth0"
            )
            pod.ip(f"route add default via {gateway} dev eth0 onlink")
        self.namespaces.serve(pod, PORT, link)
        return pod


@contextlib.contextmanager
def started(directory: Path, addresses: Mapping[str, list[str]]) -> Iterator[Nodes]:
    with contextlib.ExitStack() as cleanup:
        yield Nodes(directory, addresses, cleanup)


def source_seen_by(address: str, client: netns.Namespace, timeout: float = 10) -> str:
    """Call the pod with this address. Raises: OSError."""
    return client.call(lambda: netns.query_server(address, PORT, timeout=timeout))[1]


def make_run(inventory: model.Inventory, state: states.ClusterState, old: str, new: str) -> interface.Run:
    def roll_out(_: model.Inventory) -> None:
        raise AssertionError("the change of the plugin needs no rollouts of its own")

    change = interface.Change(kind="network.plugin", old={"network.plugin": old}, new={"network.plugin": new})
    reporter = progress.SilentReporter()
    return interface.Run(
        change=change, inventory=inventory, state=state, reporter=reporter, roll_out=roll_out
    )
