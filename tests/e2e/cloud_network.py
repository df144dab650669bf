"""The network of a simulated cloud, whose instances are real local machines.

This computer has two roles. As the cloud, it routes, load-balances and serves the API and the metadata
service. As the admin host, it may only reach public addresses, so direct connections to a machine are
refused. Nothing that a machine sends is forwarded out of the bridge, and the metadata address is redirected
only for packets from that bridge, so neither a real cloud nor a real metadata service is reached.
"""

import contextlib
import ipaddress
import json
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import msgspec

from kubeforge.providers import interface
from kubeforge.providers.local import host, host_kernel, image, keys, network, podman_containers, provider
from kubeforge.software import apt_sources
from tests.component.kubeforge.cloud import plugin

CLUSTER = "cloudy"
INSIDE, OUTSIDE = ipaddress.ip_network("10.91.0.0/24"), ipaddress.ip_network("10.94.0.0/24")
NETWORK = network.Network(cluster=CLUSTER, subnet=str(INSIDE))
METAL = str(OUTSIDE[200])
#: For load balancers that have a name in the real cloud, which only it could resolve.
API, SERVICE = str(OUTSIDE[250]), str(OUTSIDE[251])
#: What the machines resolve the name of the cloud's API to.
CLOUD_API = str(OUTSIDE[252])
METADATA = "169.254.169.254"
type Files = dict[str, tuple[int, bytes]]
_TABLE = "kubeforge_cloudy"
_RULES = f"""\
table ip {_TABLE} {{
  map balanced {{ type ipv4_addr . inet_service : ipv4_addr . inet_service; }}
  map endpoints {{ type ipv4_addr . inet_service : ipv4_addr . inet_service; }}
  chain from_machines {{
    type nat hook prerouting priority dstnat;
    iifname {NETWORK.bridge_name} dnat to ip daddr . tcp dport map @endpoints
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
#: Cloud-init's part, which local machines do not have: the image's user with the administrator's key.
_FIRST_BOOT = """\
for name in all eth0; do echo 0 > /proc/sys/net/ipv4/conf/$name/accept_redirects; done
useradd --create-home --shell /bin/bash {user}
install -d -o {user} /home/{user}/.ssh
install -o {user} -m 600 /etc/ssh/operator.pub /home/{user}/.ssh/authorized_keys
"""


class Region(msgspec.Struct, frozen=True, kw_only=True):
    """What a test needs of a simulated cloud.

    `settings` go into the inventory's `cloud`. `provider_id` is a pattern. `delete_vm` deletes the VM that
    has a private address, as an eviction does. `backends` returns the addresses of the machines behind the
    one Service's load balancer, and `connect` makes that forward port 80 to one of them and returns its
    address. `leftovers` lists what the account still has.
    """

    provider: str
    settings: Mapping[str, Any]
    ssh_user: str
    zone: str
    provider_id: str
    engine: plugin.Plugin
    delete_vm: Callable[[str], None]
    backends: Callable[[], set[str]]
    connect: Callable[[str], str]
    leftovers: Callable[[], list[str]]


def apply_nft_rules(rules: str) -> None:
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)


@contextlib.contextmanager
def fenced_network(directory: Path) -> Iterator[None]:
    """Creates the bridge and its rules, and afterwards removes them with all machines."""
    host.prepare(lambda machine, step: None, "bookworm")
    image.ensure_image(
        image.image_spec("full", "bookworm"), lambda machine, step: None, directory / "image.log"
    )
    _remove_network()  # A failed run may have left it.
    try:
        apply_nft_rules(_RULES)
        network.ensure_bridge(NETWORK)
        host_kernel.configure(("overlay",), lambda machine, step: None)
        network.run_ip_batch([f"address add {OUTSIDE[1]}/{OUTSIDE.prefixlen} dev {NETWORK.bridge_name}"])
        yield
    finally:
        _remove_network()


def _remove_network() -> None:
    for container in podman_containers.list_containers(CLUSTER):
        remove(container)
    network.remove_bridge(NETWORK)
    apply_nft_rules(f"add table ip {_TABLE}\ndelete table ip {_TABLE}")
    host_kernel.revert_kernel_changes()


def serve_to_machines(address: str, port: int, local_port: int) -> None:
    """Sends the machines' connections to an address to a server on the bridge's own address."""
    _set_element("endpoints", f"{address} . {port}", f"{NETWORK.gateway} . {local_port}")


def balance(address: str, port: int, backend: str, backend_port: int) -> None:
    """Makes a public address forward a port to a machine, as a load balancer that translates addresses."""
    _set_element("balanced", f"{address} . {port}", f"{backend} . {backend_port}")


def pass_through(address: str, backend: str) -> None:
    """Delivers a public address's packets unchanged to a machine, as a passthrough load balancer."""
    assert ipaddress.ip_address(address) in OUTSIDE
    network.run_ip_batch(
        [f"route replace {address}/32 via {backend} dev {NETWORK.bridge_name} src {OUTSIDE[1]}"]
    )


def _set_element(name: str, key: str, value: str) -> None:
    delete = ["nft", f"delete element ip {_TABLE} {name} {{ {key} }}"]
    subprocess.run(delete, capture_output=True, check=False)  # It may not exist.
    apply_nft_rules(f"add element ip {_TABLE} {name} {{ {key} : {value} }}")


@contextlib.contextmanager
def metadata_service(
    respond: Callable[[str, str, Message], Any], headers: Mapping[str, str]
) -> Iterator[None]:
    """Serves `respond(machine's address, path, headers)` to the machines: text, JSON, or None for 404."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = respond(self.client_address[0], self.path, self.headers)
            self.send_response(404 if body is None else 200)
            kind = "application/text" if isinstance(body, str) else "application/json"
            for name, value in {**headers, "Content-Type": kind}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())

        def log_message(self, format: str, *args: object) -> None:
            """Logs nothing."""

    with serving(ThreadingHTTPServer((NETWORK.gateway, 0), Handler), METADATA, 80):
        yield


@contextlib.contextmanager
def serving(server: ThreadingHTTPServer, address: str, port: int) -> Iterator[None]:
    """Runs a server, which the machines reach at an address and port."""
    with server:
        threading.Thread(target=server.serve_forever, args=(0.1,)).start()
        try:
            serve_to_machines(address, port, server.server_port)
            yield
        finally:
            server.shutdown()


def controller_environment(name: str, value: str) -> Files:
    """Returns the file that gives the cloud controller manager an environment variable."""
    path = "/etc/systemd/system/cloud-controller-manager.service.d/simulation.conf"
    return {path: (0o644, f"[Service]\nEnvironment={name}={value}\n".encode())}


def trusting(variable: str, certificate: bytes) -> Files:
    """Returns the files with which the cloud controller manager trusts the simulated API."""
    path = "/etc/ssl/simulation.pem"
    return {path: (0o644, certificate), **controller_environment(variable, path)}


def start_instance(
    name: str,
    address: str,
    *,
    user: str,
    key: str,
    public_address: str = "",
    files: Files | None = None,
    hosts: str = "",
    boot_script: str = "",
) -> None:
    """Starts a machine with a new host key. `name` is its host name, and `hosts` is added to /etc/hosts."""
    all_files = provider.machine_files(
        name, address, keys.KeyPair(private=b"", public=""), keys.generate_key_pair()
    )
    all_files |= provider.resolver_files(apt_sources.DEBIAN, provider.read_host_resolv_conf())
    all_files["/etc/hosts"] = (0o644, all_files["/etc/hosts"][1] + hosts.encode())
    all_files["/root/.ssh/authorized_keys"] = (0o600, b"")
    all_files["/etc/ssh/operator.pub"] = (0o644, key.encode())
    all_files["/etc/sudoers.d/cloud"] = (0o440, f"{user} ALL=(ALL) NOPASSWD:ALL\n".encode())
    port = NETWORK.machine_port(name, address)
    network.connect_port(NETWORK, port)
    # The control plane calls itself by the load balancer.
    network.run_ip_batch([f"link set {port.interface} type bridge_slave hairpin on"])
    podman_containers.create(
        CLUSTER,
        interface.MachineSpec(name=name, address=address),
        port,
        image.image_spec("full", "bookworm").name,
        podman_containers.Owner("", ""),
        all_files | (files or {}),
    )
    podman_containers.start(CLUSTER, name)
    shell = [*podman_containers.PODMAN, "exec", podman_containers.container_name(CLUSTER, name), "sh", "-ec"]
    subprocess.run([*shell, _FIRST_BOOT.format(user=user)], check=True)
    if boot_script:
        wait = "for _ in $(seq 600); do systemctl is-active -q ssh 2>/dev/null && break; sleep 0.2; done"
        subprocess.run([*shell, f"{wait}\n{boot_script}"], check=True)
    if public_address:
        add_address = f"address add {public_address}/{OUTSIDE.prefixlen} dev eth0"
        network.run_ip_batch([add_address], namespace=port.namespace)
        # An earlier machine may have had this address.
        network.run_ip_batch([f"neighbour flush to {public_address} dev {NETWORK.bridge_name}"])


def remove_instance(address: str) -> None:
    for container in podman_containers.list_containers(CLUSTER):
        if container.address == address:
            remove(container)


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
