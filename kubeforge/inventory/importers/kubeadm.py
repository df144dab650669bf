"""Imports kubeadm's configuration; pure.

Source: cmd/kubeadm/app/apis/kubeadm/v1beta3 and v1beta4 (types.go).
"""

import re
from collections.abc import Sequence
from typing import Any

from control_plane import KUBERNETES_VERSION
from kubeforge.inventory.importers import corefile, flags, kubelet
from kubeforge.inventory.importers.result import (
    PROXY_MODES,
    VERSION_ADVICE,
    Imported,
    format_taint,
    set_nested_value,
)
from kubeforge.inventory.importers.tracking import TrackedValue

#: In the order in which they are imported.
KINDS = (
    "ClusterConfiguration",
    "KubeletConfiguration",
    "KubeProxyConfiguration",
    "InitConfiguration",
    "JoinConfiguration",
)
#: Stands in for an address that the file lacks. `up` rejects it. Source: RFC 5737.
_EXAMPLE_ADDRESS = "192.0.2.11"
_ALGORITHMS = ("RSA-2048", "RSA-3072", "RSA-4096", "ECDSA-P256", "ECDSA-P384")
_ENDPOINT = re.compile(r"(?:https?://)?(?:\[([^\]]+)\]|([^:/]+))(?::([0-9]+))?/?")
_COMPONENTS = {
    "apiServer": "kube-apiserver",
    "controllerManager": "kube-controller-manager",
    "scheduler": "kube-scheduler",
    "etcd.local": "etcd",
}
_ADVICE = {
    "kubernetesVersion": VERSION_ADVICE,
    "imageRepository": "the components do not run from container images",
    "extraVolumes": "the components can read the machine's files",
    "certificatesDir": "the path is always /etc/kubernetes/pki",
    "etcd.local.dataDir": "the path is always /var/lib/etcd",
    "KubeProxyConfiguration.mode": "kube-proxy uses nftables, iptables or ipvs",
    "bootstrapTokens": "`up` creates a token when a machine joins",
    "certificateKey": "`up` distributes the certificates itself",
    "discovery": "`up` joins the machines",
    "caCertPath": "`up` joins the machines",
}
_PROXY_BUILT_IN = {
    "bindAddress": ("0.0.0.0", "::"),
    "clientConnection.kubeconfig": ("/var/lib/kube-proxy/kubeconfig.conf",),
    "healthzBindAddress": ("0.0.0.0:10256",),
    "ipvs.strictARP": (True,),
    "metricsBindAddress": ("127.0.0.1:10249",),
}
#: Fields of KubeProxyConfiguration for which zero or false is not the same as unset.
_PROXY_POINTERS = (
    "maxPerCore",
    "min",
    "tcpCloseWaitTimeout",
    "localhostNodePorts",
    "masqueradeBit",
    "oomScoreAdj",
    "featureGates",
)


def import_documents(documents: Sequence[Any]) -> Imported:
    """Import parsed documents of `KINDS`, and CoreDNS's ConfigMap if it is among them.

    The result has machines only for an InitConfiguration, JoinConfigurations and external etcd.
    """
    result = Imported(groups={"control_plane": {}, "workers": {}, "etcd": {}})
    by_kind: dict[str, list[TrackedValue]] = {kind: [] for kind in KINDS}
    for number, content in enumerate(documents, start=1):
        header = TrackedValue(content)
        kind = header["kind"].read_text()
        if kind in KINDS:
            count = len(by_kind[kind])
            by_kind[kind].append(TrackedValue(content, f"{kind}[{count + 1}]" if count else kind))
        elif header["data.Corefile"]:
            corefile.add_config_map(content, result)
        elif header:
            result.unsupported[f"document {number} ({kind or 'no kind'})"] = "this kind is not imported"
    for document in by_kind["ClusterConfiguration"]:
        _import_cluster_configuration(document, result)
    for document in by_kind["KubeletConfiguration"][:1]:
        set_nested_value(result.variables, "kubelet", kubelet.import_configuration(document, result))
    for document in by_kind["KubeProxyConfiguration"]:
        _import_kube_proxy_config(document, result)
    for document in by_kind["InitConfiguration"]:
        _import_skipped_phases(document["skipPhases"], result)
    machines = [
        _import_machine(init_config, init_config, result) for init_config in by_kind["InitConfiguration"]
    ]
    machines += [
        _import_machine(join_config, join_config["controlPlane"], result)
        for join_config in by_kind["JoinConfiguration"]
    ]
    kubelet.import_flags(machines, result)
    for variables, _ in machines:
        if "kubeforge_address" in variables:
            variables.setdefault("ansible_host", variables["kubeforge_address"].partition(",")[0])
    for document in (entry for kind_documents in by_kind.values() for entry in kind_documents):
        document["kind"].read_text()
        document["apiVersion"].read_text()
        result.record_unread_values(document, _ADVICE)
    return result


def convert(documents: Sequence[Any]) -> Imported:
    """Import a kubeadm file as a complete inventory."""
    result = import_documents(documents)
    result.unsupported["other machines"] = (
        "a kubeadm file describes only one machine; add the others to their groups"
    )
    if not result.groups["control_plane"]:
        result.groups["control_plane"]["cp1"] = {"ansible_host": _EXAMPLE_ADDRESS}
    return result


def _parse_endpoint(source: TrackedValue) -> tuple[str, int | None]:
    text = source.read_text()
    match = _ENDPOINT.fullmatch(text)
    return (match[1] or match[2], int(match[3]) if match[3] else None) if match else (text, None)


def _import_cluster_configuration(document: TrackedValue, result: Imported) -> None:
    for setting, path in {
        "name": "clusterName",
        "pod_cidr": "networking.podSubnet",
        "service_cidr": "networking.serviceSubnet",
        "cluster_domain": "networking.dnsDomain",
        "pki.ca_lifetime": "caCertificateValidityPeriod",
        "pki.leaf_lifetime": "certificateValidityPeriod",
    }.items():
        result.copy_scalar_setting(setting, document[path])
    endpoint, algorithm = document["controlPlaneEndpoint"], document["encryptionAlgorithm"]
    host, port = _parse_endpoint(endpoint)
    result.set_setting("api.host", host, endpoint)
    result.set_setting("api.port", port, endpoint)
    result.extend_list_setting("api.extra_sans", document["apiServer.certSANs"].read_strings())
    result.set_setting("pki.algorithm", (algorithm.read_scalar(only=_ALGORITHMS) or "").lower(), algorithm)
    for path, component in _COMPONENTS.items():
        flags.import_arguments(result, component, flags.read(document[f"{path}.extraArgs"]))
    if document["proxy.disabled"].read_boolean():
        set_nested_value(result.settings, "kube_proxy", False)
    if document["dns.disabled"].read_boolean():
        set_nested_value(result.settings, "dns.provider", "external")
    document["kubernetesVersion"].accept_if_one_of("stable-1.37", *_patch_versions())
    document["imageRepository"].accept_if_one_of("registry.k8s.io")
    document["certificatesDir"].accept_if_one_of("/etc/kubernetes/pki")
    document["etcd.local.dataDir"].accept_if_one_of("/var/lib/etcd")
    members = result.groups["etcd"]
    for url in document["etcd.external.endpoints"].items():
        host, port = _parse_endpoint(url)
        if not _ENDPOINT.fullmatch(url.read_text()) or re.fullmatch(r"localhost|127\.[0-9.]+|::1", host):
            url.reject("it names no machine; add etcd's machines to the group etcd")
            continue
        if {"ansible_host": host} not in members.values():
            members[f"etcd{len(members) + 1}"] = {"ansible_host": host}
        if port != 2379 or url.read_text().startswith("http://"):
            url.reject("the machine was imported, but etcd always serves HTTPS on port 2379")


def _import_skipped_phases(phases: TrackedValue, result: Imported) -> None:
    for phase in phases.items():
        name = phase.read_scalar(only=("addon", "addon/kube-proxy", "addon/coredns"))
        if name in ("addon", "addon/kube-proxy"):
            set_nested_value(result.settings, "kube_proxy", False)
        if name in ("addon", "addon/coredns"):
            set_nested_value(result.settings, "dns.provider", "external")


def _import_machine(document: TrackedValue, control_plane: TrackedValue, result: Imported) -> kubelet.Machine:
    group, prefix = ("workers", "w") if control_plane.value is None else ("control_plane", "cp")
    registration, port = document["nodeRegistration"], control_plane["localAPIEndpoint.bindPort"]
    variables: dict[str, Any] = {}
    set_nested_value(
        variables, "ansible_host", control_plane["localAPIEndpoint.advertiseAddress"].read_text()
    )
    if port.read_scalar() != 6443:
        result.copy_scalar_setting("api.port", port)
    kubelet.import_runtime_endpoint(registration["criSocket"], result)
    if isinstance(registration["taints"].value, list):
        variables["kubeforge_node_taints"] = [
            format_taint({key: item[key].read_text() for key in ("key", "value", "effect")})
            for item in registration["taints"].items()
        ]
    result.add_machine(group, registration["name"], prefix, variables)
    return variables, flags.read(registration["kubeletExtraArgs"])


def _import_kube_proxy_config(document: TrackedValue, result: Imported) -> None:
    result.copy_scalar_setting("proxy_mode", document["mode"], only=PROXY_MODES)
    result.copy_scalar_setting("pod_cidr", document["clusterCIDR"])
    for path, values in _PROXY_BUILT_IN.items():
        document[path].accept_if_one_of(*values)
    _mark_unset_fields_read(document)


def _mark_unset_fields_read(document: TrackedValue) -> None:
    for key, entry in document.entries().items():
        if key not in _PROXY_POINTERS:
            entry.accept_if_one_of(0, "0", "0s")
            _mark_unset_fields_read(entry)


def _patch_versions() -> list[str]:
    """Return the releases whose fixes ours has, with and without their `v`."""
    minor, _, patch = KUBERNETES_VERSION.removeprefix("v").rpartition(".")
    return [f"{prefix}{minor}.{number}" for prefix in ("v", "") for number in range(int(patch) + 1)]
