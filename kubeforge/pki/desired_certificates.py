"""The certificates, kubeconfigs and shared files of each machine, with kubeadm's paths and subjects.

Only control-plane machines get CA keys: the controller manager signs kubelet requests, and these machines
renew their own certificates (`control_plane.node.certificate_renewal`).

Source: kubernetes.io/docs/setup/best-practices/certificates.
"""

from typing import Literal

import msgspec

from control_plane.api import node_credentials
from control_plane.lib.tls import certificates
from kubeforge.config import node_storage
from kubeforge.inventory import model
from kubeforge.pki import apiserver_sans

type Ca = Literal["ca", "etcd/ca", "front-proxy-ca"]
CA_COMMON_NAMES: dict[Ca, str] = {
    "ca": "kubernetes",
    "etcd/ca": "etcd-ca",
    "front-proxy-ca": "front-proxy-ca",
}


KUBELET_KUBECONFIG = "kubelet.conf"


class Leaf(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate at `pki/<path>.crt`, with its key at `pki/<path>.key`.

    `is_asked_by_all` appends the cross-signed CA, for clients that trust only the previous CA.
    """

    path: str
    ca: Ca
    subject: certificates.Subject
    is_asked_by_all: bool = False


class Kubeconfig(msgspec.Struct, frozen=True, kw_only=True):
    """A kubeconfig at `path` with a client certificate inside."""

    path: str
    user: str
    subject: certificates.Subject


class MachineFiles(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's PKI files. `shared` lists paths that are copied from the cluster's pki directory."""

    shared: tuple[str, ...] = ()
    leaves: tuple[Leaf, ...] = ()
    kubeconfigs: tuple[Kubeconfig, ...] = ()


def _client_subject(common_name: str, organization: str = "") -> certificates.Subject:
    return certificates.Subject(common_name=common_name, organization=organization)


def _component_kubeconfig(name: str, path: str = "") -> Kubeconfig:
    identity = f"system:{name}"
    return Kubeconfig(path=path or f"{name}.conf", user=identity, subject=_client_subject(identity))


ADMIN = Kubeconfig(
    path="admin.conf",
    user="kubernetes-admin",
    subject=_client_subject("kubernetes-admin", "kubeadm:cluster-admins"),
)
SUPER_ADMIN = Kubeconfig(
    path="super-admin.conf",
    user="kubernetes-super-admin",
    subject=_client_subject("kubernetes-super-admin", "system:masters"),
)


CONTROL_PLANE_KUBECONFIGS = (
    ADMIN,
    _component_kubeconfig("kube-controller-manager", "controller-manager.conf"),
    _component_kubeconfig("kube-scheduler", "scheduler.conf"),
    _component_kubeconfig("cluster-dns"),
)
CLOUD_KUBECONFIG = _component_kubeconfig("cloud-controller-manager")
METRICS_KUBECONFIG = _component_kubeconfig("metrics-server")
METRICS_SERVER = Leaf(
    path="metrics-server",
    ca="ca",
    subject=certificates.Subject(
        common_name="metrics-server",
        usages=("server",),
        sans=("metrics-server.kube-system.svc", "metrics-server.kube-system", "localhost", "127.0.0.1"),
    ),
)


def _node_kubeconfig(name: str, machine: model.Machine) -> Kubeconfig:
    """Return a service's per-node kubeconfig, so that requests are attributable and no key is shared."""
    user, group = node_credentials.service_identity(name, machine.name)
    return Kubeconfig(path=f"{name}.conf", user=user, subject=_client_subject(user, group))


def _node_kubeconfigs(inventory: model.Inventory, machine: model.Machine) -> tuple[Kubeconfig, ...]:
    settings = inventory.settings
    configs = (_node_kubeconfig("kube-proxy", machine), _node_kubeconfig("kube-network", machine))
    has_storage = node_storage.is_enabled(settings.node_storage, settings.provider)
    return (*configs, _node_kubeconfig("node-storage", machine)) if has_storage else configs


def _etcd_leaves(machine: model.Machine) -> tuple[Leaf, ...]:
    sans = (machine.name, "localhost", machine.address, "127.0.0.1", "::1")
    peer_subject = certificates.Subject(common_name=machine.name, usages=("server", "client"), sans=sans)
    health = _client_subject("kube-etcd-healthcheck-client")
    return (
        Leaf(path="etcd/server", ca="etcd/ca", subject=peer_subject),
        Leaf(path="etcd/peer", ca="etcd/ca", subject=peer_subject),
        Leaf(path="etcd/healthcheck-client", ca="etcd/ca", subject=health),
    )


def _control_plane_leaves(inventory: model.Inventory) -> tuple[Leaf, ...]:
    server = certificates.Subject(
        common_name="kube-apiserver", usages=("server",), sans=apiserver_sans.sans_for_cluster(inventory)
    )
    # templates/addons grants it access to the kubelet API and nothing else.
    kubelet = _client_subject("kube-apiserver-kubelet-client")
    leaf_certs = (
        Leaf(path="apiserver", ca="ca", subject=server, is_asked_by_all=True),
        Leaf(path="apiserver-kubelet-client", ca="ca", subject=kubelet),
        Leaf(path="front-proxy-client", ca="front-proxy-ca", subject=_client_subject("front-proxy-client")),
    )
    if inventory.settings.datastore != "etcd":
        return leaf_certs
    etcd = _client_subject("kube-apiserver-etcd-client")
    return (*leaf_certs, Leaf(path="apiserver-etcd-client", ca="etcd/ca", subject=etcd))


def kubelet_certificate(inventory: model.Inventory) -> str:
    """Return the path of the kubelet's current client certificate."""
    flags = inventory.settings.component_flags.get("kubelet", {})
    return f"{flags.get('cert-dir', '/var/lib/kubelet/pki')}/kubelet-client-current.pem"


def machine_files(inventory: model.Inventory, machine: model.Machine) -> MachineFiles:
    """Return the files that `machine` needs below /etc/kubernetes."""
    is_etcd = machine in inventory.etcd
    control_plane = machine in inventory.control_plane
    is_node = machine in inventory.cluster
    shared_paths = ["ca.crt"] if is_node or machine in inventory.load_balancer else []
    leaf_certs: tuple[Leaf, ...] = ()
    kubeconfigs: tuple[Kubeconfig, ...] = ()
    if control_plane:
        shared_paths += ["ca.key", "front-proxy-ca.crt", "front-proxy-ca.key", "sa.key", "sa.pub"]
        if inventory.settings.datastore == "etcd":
            shared_paths.append("etcd/ca.key")
        leaf_certs += _control_plane_leaves(inventory)
        kubeconfigs += CONTROL_PLANE_KUBECONFIGS
        if inventory.cloud_provider:
            kubeconfigs += (CLOUD_KUBECONFIG,)
        if inventory.settings.metrics_server:
            kubeconfigs += (METRICS_KUBECONFIG,)
            leaf_certs += (METRICS_SERVER,)
    if is_node:
        kubeconfigs += _node_kubeconfigs(inventory, machine)
        if inventory.runs_gateway(machine):
            kubeconfigs += (_node_kubeconfig("gateway", machine),)
        if inventory.settings.logs.store and inventory.settings.logs.pod_labels:
            kubeconfigs += (_node_kubeconfig("log-shipper", machine),)
        if inventory.settings.monitoring.enabled:
            kubeconfigs += (_node_kubeconfig("metrics-relay", machine),)
    if is_etcd or (control_plane and inventory.settings.datastore == "etcd"):
        shared_paths.append("etcd/ca.crt")
    if is_etcd:
        leaf_certs += _etcd_leaves(machine)
    return MachineFiles(shared=tuple(shared_paths), leaves=leaf_certs, kubeconfigs=kubeconfigs)
