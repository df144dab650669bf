"""The normalized state of machines and API, and the differences between two such states."""

import base64
import difflib
import fnmatch
import json
import re
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

import yaml
from cryptography import x509

from kubeforge.providers.local import podman_containers
from tests.e2e.cluster import Cluster, run
from tests.e2e.machines import Servers

type Snapshot = dict[str, str]
#: What may stay when a feature is removed. docs/operations-reference.md gives the reasons.
KEPT_BY_UP = (
    *(
        "api CustomResourceDefinition /*.gateway.networking.k8s.io",
        "api APIService /*.gateway.networking.k8s.io",
    ),
    *("api ClusterRole* /system:controller:podgroup-*", "* /etc/systemd/logind.conf.d"),
)
#: What may stay after `down`. docs/operations-reference.md lists it.
KEPT_BY_DOWN = (
    *("* /var/backups/kubeforge*", "* /root/.ansible", "* /root/.ansible/tmp"),
    *("* /run/containerd", "* /run/netns", "* /run/kubeforge.lock"),
)
#: Kinds that record what has happened, or that follow from other objects.
_DERIVED_KINDS = (
    *("events", "pods", "replicasets", "controllerrevisions", "certificatesigningrequests", "ipaddresses"),
    *("leases", "componentstatuses", "nodes.metrics.k8s.io", "persistentvolumes", "endpoints"),
    *("csistoragecapacities",),
)
_GENERATED = (
    (r"-----BEGIN ([A-Z ]*KEY)-----.*?-----END \1-----", "<key>"),
    (r"(client-key-data|secret): \S+", r"\1: <key>"),
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "<UID>"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+(Z|\+00:00)", "<time>"),
    (r"^\d{4}-\d\d-\d\d$", "<date>"),
    (r"\b10\.244\.\d+\.\d+", "<pod address>"),
    (r"\bfd00:10:244:[0-9a-f:]+", "<pod address>"),
    (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "<MAC>"),
    (r"(kube-apiserver-serving:|node-storage\.kubeforge\.io/)[0-9a-f]{24,}", r"\1<hash>"),
    (r'^\{("[a-z0-9]{6}": \["[^"]+"\](, )?)+\}', "<token IDs and their nodes>"),
    (r"(--dport |\*:)3\d{4}\b", r"\1<node port>"),
    (r"\b10\.94\.0\.1[01]\d\b", "<load balancer address>"),
    (r"/local-\d+$", "/local-<router ID>"),
    # Running pods keep their MTU, and so does their bridge.
    (r"\bcni0 mtu \d+", "cni0"),
)


def _describe_certificate(match: re.Match[str]) -> str:
    certificate = x509.load_pem_x509_certificate(re.sub(r"\\n|\n\s*", "\n", match[0]).encode())
    extensions = [item.value for item in certificate.extensions]
    sans = [
        str(name.value)
        for item in extensions
        if isinstance(item, x509.SubjectAlternativeName)
        for name in item
    ]
    return f"<certificate {certificate.subject.rfc4514_string()} {' '.join(sorted(sans))}>"


def normalize(text: str) -> str:
    """Replace what is generated for each cluster. Of a certificate, the names remain."""
    text = re.sub(
        r"LS0tLS1CRUdJTiBDRVJU[A-Za-z0-9+/=]+", lambda match: base64.b64decode(match[0]).decode(), text
    )
    text = re.sub(
        r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", _describe_certificate, text, flags=re.S
    )
    for pattern, replacement in _GENERATED:
        text = re.sub(pattern, replacement, text, flags=re.S)
    return text


def of_machines(servers: Servers) -> Snapshot:
    program, snapshot = Path(__file__).with_name("machine_state.py").read_text(), {}
    for machine in servers.addresses:
        container = podman_containers.container_name(servers.name, machine)
        output = run(*podman_containers.PODMAN, "exec", "-i", container, "python3", "-IB", "-", text=program)
        for key, text in json.loads(output.stdout).items():
            lines = normalize(text).splitlines()
            snapshot[f"{machine} {normalize(key)}"] = "\n".join(
                lines if key[0] == "/" else sorted(set(lines))
            )
    return snapshot


def _is_for_pod_groups(rule: dict[str, Any]) -> bool:
    return any(name.startswith(("podgroups", "workloads")) for name in rule.get("resources", ()))


def _stable_part(obj: dict[str, Any]) -> dict[str, Any]:
    metadata, spec, status = obj.pop("metadata"), obj.get("spec", {}), obj.pop("status", {})
    obj |= {key: metadata[key] for key in ("labels", "annotations", "finalizers") if metadata.get(key)}
    for name in ("deprecated.daemonset.template.generation", "deployment.kubernetes.io/revision"):
        obj.get("annotations", {}).pop(name, None)
    if obj["kind"] == "Node":
        obj["status"] = {key: status.get(key) for key in ("allocatable", "addresses", "runtimeHandlers")}
    elif obj["kind"] == "Service":
        obj["has an external address"] = bool(status.get("loadBalancer"))
        spec.pop("healthCheckNodePort", None)
        for port in spec["ports"]:
            port.pop("nodePort", None)
        spec |= {"clusterIP": spec["clusterIP"] == "None", "clusterIPs": len(spec["clusterIPs"])}
    elif obj["kind"] == "ClusterRole":
        # As in upstream, the API server never takes back the permissions that a feature gate has added.
        obj["rules"] = [rule for rule in obj.get("rules") or () if not _is_for_pod_groups(rule)]
    elif obj["kind"] == "Namespace":
        # `hardening` labels namespaces only when they are created.
        obj["labels"].pop("pod-security.kubernetes.io/enforce", None)
        obj["phase"] = status["phase"]
    elif obj["kind"] == "Secret":
        obj["data"] = sorted(obj.get("data", ()))
    elif obj["kind"] == "CustomResourceDefinition":
        obj["spec"] = [version["name"] for version in spec["versions"]]
    return obj


def of_api(cluster: Cluster) -> Snapshot:
    names = cluster.kubectl("api-resources", "--verbs=list", "-o", "name").split()
    names = [
        name for name in names if name not in _DERIVED_KINDS and name.partition(".")[0] not in _DERIVED_KINDS
    ]
    snapshot = {}
    for obj in cluster.get(",".join(names), "--all-namespaces")["items"]:
        metadata = obj["metadata"]
        if obj["kind"] == "EndpointSlice" and "generateName" in metadata:
            continue
        key = f"api {obj['kind']} {metadata.get('namespace', '')}/{metadata['name']}"
        # A controller gets its account when it first needs it.
        if not fnmatch.fnmatchcase(key, "api ServiceAccount kube-system/*-controller"):
            snapshot[normalize(key)] = yaml.safe_dump(_normalize_strings(_stable_part(obj)), width=200)
    return snapshot


def terminating_namespaces(snapshot: Snapshot) -> Iterator[str]:
    """`up` does not wait for the end of its checks' namespaces, which can look the same for seconds."""
    for key, text in snapshot.items():
        if key.startswith("api Namespace ") and "phase: Terminating" in text:
            yield f"terminating: {key}"


def _normalize_strings(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _normalize_strings(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_normalize_strings(item) for item in value]
    return normalize(value) if isinstance(value, str) else value


def differences(expected: Snapshot, actual: Snapshot, kept: Collection[str] = ()) -> Iterator[str]:
    """Describe each difference, except additions that match a pattern in `kept`."""
    for key in sorted(expected.keys() | actual.keys()):
        if key not in expected:
            if not any(fnmatch.fnmatchcase(key, pattern) for pattern in kept):
                yield f"left over: {key}"
        elif key not in actual:
            yield f"missing: {key}"
        elif expected[key] != actual[key]:
            lines = difflib.unified_diff(
                expected[key].splitlines(), actual[key].splitlines(), n=0, lineterm=""
            )
            changes = [line[:200] for line in list(lines)[2:] if not line.startswith("@@")]
            yield "\n    ".join([f"differs: {key}", *changes[:16]])
