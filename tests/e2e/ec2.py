"""A simulated EC2 whose instances are real local machines, at the addresses that it assigns.

This computer has two roles. As the cloud, it routes, load-balances the API address and serves the metadata
service. As the admin host, it may only reach public addresses, so direct connections to a machine are
refused. Machines have no internet access, because the volume driver would call the real AWS.
"""

from __future__ import annotations

import ipaddress
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from kubeforge.pulumi.aws import cluster as component
from kubeforge.stages.provision import interface
from kubeforge.stages.provision.local import (
    apt_sources,
    host,
    host_kernel,
    image,
    keys,
    network,
    podman_containers,
    provider,
)
from tests.component.kubeforge.cloud import conftest
from tests.component.kubeforge.cloud.aws_cloud import AwsCloud
from tests.component.kubeforge.cloud.aws_engine import Inputs, Made
from tests.component.kubeforge.cloud.plugin import Properties

CLUSTER = "cloudy"
INSIDE, OUTSIDE = ipaddress.ip_network("10.91.0.0/24"), ipaddress.ip_network("10.94.0.0/24")
NETWORK = network.Network(cluster=CLUSTER, subnet=str(INSIDE))
#: The public address of the API's load balancer, in the place of a name that only AWS could resolve.
API = str(OUTSIDE[250])
METAL = str(OUTSIDE[200])
_TABLE = "kubeforge_cloudy"
_RULES = f"""\
table ip {_TABLE} {{
  map balanced {{ type ipv4_addr . inet_service : ipv4_addr . inet_service; }}
  chain from_machines {{
    type nat hook prerouting priority dstnat;
    iifname {NETWORK.bridge_name} ip daddr 169.254.169.254 tcp dport 80 dnat to {NETWORK.gateway}:%d
    dnat to ip daddr . tcp dport map @balanced
  }}
  chain from_operator {{
    type nat hook output priority -100;
    dnat to ip daddr . tcp dport map @balanced
  }}
  chain balancer {{
    type nat hook postrouting priority srcnat;
    ip daddr {INSIDE} ct status dnat masquerade
  }}
  chain operator {{
    type filter hook output priority filter;
    oifname {NETWORK.bridge_name} ip daddr {INSIDE} ct state new ct status & dnat != dnat reject
  }}
  chain way_out {{
    type filter hook forward priority filter;
    iifname {NETWORK.bridge_name} oifname != {NETWORK.bridge_name} reject
  }}
}}
"""
#: Cloud-init's part, which local machines do not have: the image's user with the operator's key.
_FIRST_BOOT = f"""\
for name in all eth0; do echo 0 > /proc/sys/net/ipv4/conf/$name/accept_redirects; done
useradd --create-home --shell /bin/bash {component.SSH_USER}
install -d -o {component.SSH_USER} /home/{component.SSH_USER}/.ssh
install -o {component.SSH_USER} -m 600 /etc/ssh/operator.pub /home/{component.SSH_USER}/.ssh/authorized_keys
"""


def apply_nft_rules(rules: str) -> None:
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)


class Region:
    """The cloud's side of the network and the simulation's server. Both exist until `close`."""

    def __init__(self, directory: Path) -> None:
        host.prepare(lambda machine, step: None, "bookworm")
        image.ensure_image(
            image.image_spec("full", "bookworm"), lambda machine, step: None, directory / "image.log"
        )
        self.close()
        network.ensure_bridge(NETWORK)
        host_kernel.configure(("overlay",), lambda machine, step: None)
        network.run_ip_batch([f"address add {OUTSIDE[1]}/{OUTSIDE.prefixlen} dev {NETWORK.bridge_name}"])
        self.server = conftest.start(directory, host=NETWORK.gateway)
        apply_nft_rules(_RULES % self.server.port)

    def close(self) -> None:
        """Remove everything, including leftovers from a failed run."""
        for container in podman_containers.list_containers(CLUSTER):
            remove(container)
        apply_nft_rules(f"add table ip {_TABLE}\ndelete table ip {_TABLE}")
        network.remove_bridge(NETWORK)
        host_kernel.revert_kernel_changes()
        if server := self.__dict__.pop("server", None):
            server.stop()


def start_bare_metal_machine(key: Path) -> None:
    """Starts a bare-metal machine in another network with a route to the cloud's. `key` grants access."""
    metal_network = network.Network(cluster=CLUSTER, subnet=str(OUTSIDE))
    port, pair = metal_network.machine_port("metal1", METAL), keys.generate_key_pair()
    key.write_bytes(pair.private)
    key.chmod(0o600)
    network.connect_port(metal_network, port)
    # What is public is in that network too, but nobody there answers for it.
    network.run_ip_batch([f"route add {API} via {metal_network.gateway}"], namespace=port.namespace)
    files = provider.machine_files("metal1", METAL, pair, keys.generate_key_pair())
    files |= provider.resolver_files(apt_sources.DEBIAN, provider.read_host_resolv_conf())
    spec = interface.MachineSpec(name="metal1", address=METAL)
    podman_containers.create(
        CLUSTER, spec, port, image.image_spec("full", "bookworm").name, podman_containers.Owner("", ""), files
    )
    podman_containers.start(CLUSTER, "metal1")


def run_on_bare_metal(*command: str) -> None:
    """Run a command on the bare-metal machine, however it is reached."""
    subprocess.run(
        [*podman_containers.PODMAN, "exec", podman_containers.container_name(CLUSTER, "metal1"), *command],
        check=True,
    )


def remove(container: podman_containers.Container) -> None:
    podman_containers.remove(container)
    network.disconnect(NETWORK.machine_port(container.machine, container.address))


class Machines(AwsCloud):
    """Creates the stack's resources in the simulation, and its machines on this computer."""

    def __init__(self, client: Callable[[str], Any]) -> None:
        super().__init__(client)
        self._targets: dict[str, str] = {}

    def _make_Instance(self, name: str, inputs: Inputs) -> Made:
        key, user_data = inputs["keyName"], inputs.get("userData") or "{}"
        public, trusted = inputs["associatePublicIpAddress"], "iamInstanceProfile" in inputs
        identity, outputs = super()._make_Instance(name, inputs)
        address = outputs["privateIp"]
        key_pairs = self.ec2.describe_key_pairs(KeyNames=[key], IncludePublicKey=True)
        # EC2 names machines by their addresses; nothing may lean on a host name that is the node's.
        machine = f"ip-{address.replace('.', '-')}"
        files = provider.machine_files(
            machine, address, keys.KeyPair(private=b"", public=""), keys.generate_key_pair()
        )
        files |= provider.resolver_files(apt_sources.DEBIAN, provider.read_host_resolv_conf())
        files["/root/.ssh/authorized_keys"] = (0o600, b"")
        files["/etc/ssh/operator.pub"] = (0o644, key_pairs["KeyPairs"][0]["PublicKey"].encode())
        files["/etc/sudoers.d/cloud"] = (0o440, f"{component.SSH_USER} ALL=(ALL) NOPASSWD:ALL\n".encode())
        for file in yaml.safe_load(user_data).get("write_files", ()):
            files[file["path"]] = (0o644, file["content"].encode())
        if trusted:
            # Its credentials come by the metadata service, as they do there.
            lines = f"[Service]\nEnvironment=AWS_ENDPOINT_URL={os.environ['AWS_ENDPOINT_URL']}\n"
            unit = "/etc/systemd/system/cloud-controller-manager.service.d/simulation.conf"
            files[unit] = (0o644, lines.encode())
        self._start_machine(machine, address, files)
        if public:
            outputs["publicIp"] = str(OUTSIDE[int(address.rpartition(".")[2])])
            port = NETWORK.machine_port(machine, address)
            ip_command = f"address add {outputs['publicIp']}/{OUTSIDE.prefixlen} dev eth0"
            network.run_ip_batch([ip_command], namespace=port.namespace)
        return identity, outputs

    def _start_machine(self, machine: str, address: str, files: dict[str, tuple[int, bytes]]) -> None:
        port = NETWORK.machine_port(machine, address)
        network.connect_port(NETWORK, port)
        # The control plane calls itself by the load balancer.
        network.run_ip_batch([f"link set {port.interface} type bridge_slave hairpin on"])
        spec = interface.MachineSpec(name=machine, address=address)
        podman_containers.create(
            CLUSTER,
            spec,
            port,
            image.image_spec("full", "bookworm").name,
            podman_containers.Owner("", ""),
            files,
        )
        podman_containers.start(CLUSTER, machine)
        name = podman_containers.container_name(CLUSTER, machine)
        subprocess.run([*podman_containers.PODMAN, "exec", name, "sh", "-ec", _FIRST_BOOT], check=True)

    def _read_Instance(self, identity: str, previous: Properties) -> Properties | None:
        current = super()._read_Instance(identity, previous)
        return current and {**current, "publicIp": previous["publicIp"]}

    def _delete_Instance(self, identity: str) -> None:
        address = self._private_address(identity)
        super()._delete_Instance(identity)
        for container in podman_containers.list_containers(CLUSTER):
            if container.address == address:
                remove(container)

    def _private_address(self, identity: str) -> str:
        instance = self.ec2.describe_instances(InstanceIds=[identity])["Reservations"][0]["Instances"][0]
        return str(instance["PrivateIpAddress"])

    def _make_LoadBalancer(self, name: str, inputs: Inputs) -> Made:
        identity, outputs = super()._make_LoadBalancer(name, inputs)
        return identity, {**outputs, "dnsName": API}

    def _make_TargetGroupAttachment(self, name: str, inputs: Inputs) -> Made:
        """The oldest target gets the traffic, because it is known to work."""
        target, port = inputs["targetId"], int(inputs["port"])
        self._targets[target] = self._private_address(target)
        self._update_load_balancer_rules(port)
        return super()._make_TargetGroupAttachment(name, inputs)

    def _delete_TargetGroupAttachment(self, identity: str) -> None:
        super()._delete_TargetGroupAttachment(identity)
        _, target, port = identity.split(" ")
        del self._targets[target]
        self._update_load_balancer_rules(int(port))

    def _update_load_balancer_rules(self, port: int) -> None:
        lines = [f"flush map ip {_TABLE} balanced"]
        for address in list(self._targets.values())[:1]:
            lines.append(f"add element ip {_TABLE} balanced {{ {API} . {port} : {address} . {port} }}")
        apply_nft_rules("\n".join(lines))
