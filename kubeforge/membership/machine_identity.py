"""Finds out which member a machine is, whatever its address.

Every node and etcd member, of any release, has private keys that the cluster's CAs have certified for its
name alone. A machine is the member whose key it can show. Its own statements, such as its host name or
machine ID, count for nothing, and SSH host keys are often shared by the machines of one image.
"""

import base64
import ipaddress
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from string.templatelib import Template

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from control_plane.api import node_credentials
from control_plane.lib.tls import certificates
from kubeforge.inventory import members, model
from kubeforge.pki import desired_certificates
from kubeforge.ssh import client as ssh
from kubeforge.ssh import host_keys
from kubeforge.state import local as states
from kubeforge.state import revocations

_MAX_CREDENTIALS = 8
_MAX_LINE_BYTES = 64 << 10
_KUBECONFIG_DATA = re.compile(rb"client-(?:certificate|key)-data\"?: *\"?([\w+/=]+)")
DIRECTORY = "/etc/kubernetes"


class Proof(msgspec.Struct, frozen=True):
    """The members whose keys a machine has, and the addresses that it reports."""

    names: frozenset[str] = frozenset()
    addresses: tuple[str, ...] = ()


def _proof_script(kubelet: str, directory: str) -> Template:
    return t"""
ip -o addr show | awk '{{sub("/.*", "", $4); printf "%s ", $4}}'; echo
show() {{ cat "$@" 2>/dev/null | base64 -w0; echo; }}
show {kubelet}
show {directory}/kube-proxy.conf
show {directory}/kube-network.conf
show {directory}/pki/etcd/peer.crt {directory}/pki/etcd/peer.key
"""


def read_proof(
    inventory: model.Inventory,
    machine: model.Machine,
    state: states.ClusterState,
    known_hosts: Path | None = None,
) -> Proof:
    """Raises: ssh.Unreachable."""
    script = _proof_script(desired_certificates.kubelet_certificate(inventory), DIRECTORY)
    with ssh.connect(machine, known_hosts or state.known_hosts) as client:
        addresses, *lines = ssh.run_as_root(client, machine, script).splitlines() or [""]
    credentials = (line for line in lines[:_MAX_CREDENTIALS] if len(line) <= _MAX_LINE_BYTES)
    return Proof(
        frozenset(filter(None, (owner(line, state) for line in credentials))), tuple(addresses.split())
    )


def owner(encoded: str, state: states.ClusterState) -> str:
    """Return the member that a PEM key pair or a kubeconfig belongs to, or an empty string.

    An expired certificate counts, because a machine that was off for long is still the same machine.
    """
    try:
        content = base64.b64decode(encoded)
        pem = b"\n".join(map(base64.b64decode, _KUBECONFIG_DATA.findall(content))) or content
        certificate = x509.load_pem_x509_certificate(pem)
        if not certificates.is_key_of(pem, certificate):
            return ""
    except ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion:
        return ""
    for ca_name, ca in _cas(state):
        if certificates.is_issued_by(certificate, ca):
            subject = certificates.subject_of(certificate)
            name = node_credentials.node_of(subject.common_name, [subject.organization])
            name = subject.common_name if ca_name == "etcd/ca" else name
            is_revoked = revocations.was_revoked(certificate, revocations.read(state).get(name))
            return "" if is_revoked or name == node_credentials.SHARED_PROXY else name
    return ""


def _cas(state: states.ClusterState) -> Iterator[tuple[str, x509.Certificate]]:
    for name in ("ca", "etcd/ca"):
        if (path := state.pki_dir / f"{name}.crt").exists():
            yield from ((name, ca) for ca in x509.load_pem_x509_certificates(path.read_bytes()))


def at_recorded_address(
    member: members.Member, inventory: model.Inventory, state: states.ClusterState
) -> Proof:
    """Return the proof of the machine at the member's recorded address, which is empty if there is none.

    A stranger may have that address by now, and must not be sent a password.
    """
    machine, present = members.to_machine(member, inventory), inventory.find_machine(member.name)
    if present and not present.is_admin_host:
        # A host name may already lead to the new address.
        is_same_host = (member.host, member.port) == (present.ssh_host, present.ssh_port)
        host = member.address if is_same_host else member.host
        variables = {**present.variables, "ansible_host": host, "ansible_port": member.port}
        machine = msgspec.structs.replace(present, variables=variables)
    keys = host_keys.previous_keys(state.known_hosts, member.name, host_key_names(member))
    has_password = any(
        machine.variables.get(name) for name in ("ansible_password", "ansible_become_password")
    )
    if member.local or (has_password and not keys):
        return Proof()
    with tempfile.TemporaryDirectory(prefix="kubeforge-") as directory:
        known_hosts = Path(directory, "known_hosts")
        known_hosts.write_text("".join(f"* {key}\n" for key in keys))
        try:
            return read_proof(inventory, machine, state, known_hosts)
        except ssh.Unreachable:
            return Proof()


def host_key_names(member: members.Member) -> frozenset[str]:
    """Return the names under which ssh may have pinned the member's host key."""
    if member.host_key_alias:
        return frozenset({member.host_key_alias})
    hosts = (member.host,) if _is_address(member.host) else (member.host, member.address)
    return frozenset(host if member.port == 22 else f"[{host}]:{member.port}" for host in hosts)


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
