"""Warns about objects that a built-in feature replaces, or that it would not serve; pure.

These are not errors, because the manifests may be meant for a cluster with other add-ons.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

from control_plane.api.meta import Object
from control_plane.lib.gateway import ingress
from kubeforge.dev.check import replacements
from kubeforge.dev.check.documents import Manifest
from kubeforge.dev.check.model import Finding

GATEWAY_GROUP = "gateway.networking.k8s.io"
_WORKLOADS = ("Deployment", "DaemonSet", "StatefulSet")
#: Paths of k3s and RKE2, and their usual equivalents. The first match applies.
_HOST_PATHS = (
    (re.compile(r"(?:/var)?/run/k3s/containerd(/.*)?"), r"use /run/containerd\1"),
    (re.compile(r"/var/lib/rancher/(?:k3s|rke2)/agent/containerd(/.*)?"), r"use /var/lib/containerd\1"),
    (re.compile(r"/var/lib/rancher/k3s/agent/etc/cni(/.*)?"), r"use /etc/cni\1"),
    (re.compile(r"/var/lib/rancher/k3s/data/(?:cni|current/bin)/?"), "use /opt/cni/bin"),
    (re.compile(r"/(?:var/lib|etc)/rancher/(?:k3s|rke2)(/.*)?"), "their uninstall scripts delete it"),
)
type _Problems = Iterator[tuple[str, str]]
"""The field and message of each problem."""


def feature_findings(valid: Sequence[Manifest]) -> Iterator[Finding]:
    """Yield the warnings for objects that the API server has accepted."""
    classes = {item.name: item.object for item in valid if item.kind == "StorageClass"}
    volumes = (item.object for item in valid if item.kind == "PersistentVolume")
    static = {(volume.get("spec") or {}).get("storageClassName") or "" for volume in volumes}
    for manifest in valid:
        for field, message in (*_problems(manifest, classes, static), *_host_path_problems(manifest.object)):
            yield Finding(
                path=manifest.path,
                line=manifest.line(field),
                severity="warning",
                rule="built-in",
                object=manifest.display_name,
                field=field,
                message=message,
            )


def _problems(manifest: Manifest, classes: dict[str, Object], static: set[str]) -> _Problems:
    group, kind = str(manifest.object["apiVersion"]).rpartition("/")[0], manifest.kind
    spec = manifest.object.get("spec") or {}
    if group == "apps" and kind in _WORKLOADS:
        for index, container in enumerate(spec["template"]["spec"]["containers"][:1]):  # not sidecars
            if replacement := replacements.for_name(container.get("image") or ""):
                yield f"spec.template.spec.containers[{index}].image", str(replacement)
        for index, claim in enumerate(spec.get("volumeClaimTemplates") or ()):
            yield from _claim_problems(
                claim.get("spec") or {}, f"spec.volumeClaimTemplates[{index}].spec", classes, static
            )
    elif (group, kind) == ("", "PersistentVolumeClaim"):
        yield from _claim_problems(spec, "spec", classes, static)
    elif (group, kind, manifest.name) == ("", "ConfigMap", "coredns-custom"):
        yield "metadata.name", "KubeForge's DNS does not read it; set dns.hosts or dns.stub_domains instead"
    elif kind == "StorageClass" and manifest.object.get("provisioner") == "rancher.io/local-path":
        yield "provisioner", "KubeForge does not run local-path-provisioner; use node-storage.kubeforge.io"
    elif group == GATEWAY_GROUP and isinstance(spec, dict):
        for field, feature in _unsupported_gateway_fields(kind, spec):
            yield field, f"KubeForge's gateway does not serve {feature}"


def _host_path_problems(obj: Object) -> _Problems:
    for field, value in _mappings(obj.get("spec"), "spec"):
        for pattern, advice in _HOST_PATHS if field.endswith(".hostPath") else ():
            if match := pattern.fullmatch(str(value.get("path"))):
                yield f"{field}.path", f"only k3s and RKE2 have this path; {match.expand(advice)}"
                break


def _claim_problems(spec: Object, path: str, classes: dict[str, Object], static: set[str]) -> _Problems:
    """`static` has the classes that the manifests' PVs name."""
    name = spec.get("storageClassName")
    if name in classes or spec.get("volumeName") or name not in (None, "node-storage", "local-path"):
        return
    if name is None and any(map(_is_default_class, classes.values())):
        return
    unsupported = {
        "accessModes": next((mode for mode in spec.get("accessModes") or () if mode.endswith("Many")), ""),
        "volumeMode": "raw block volumes" if spec.get("volumeMode") == "Block" else "",
        "selector": "a selector" if spec.get("selector") else "",
    }
    if name in static and any(unsupported.values()):
        return  # It is meant for one of the manifests' own PVs.
    if name == "local-path":
        yield (
            f"{path}.storageClassName",
            "this class exists only if the setting node_storage.classes lists it",
        )
    for field, feature in unsupported.items():
        if feature:
            yield (
                f"{path}.{field}",
                f"KubeForge's node-storage does not serve {feature}; use NFS or a CSI driver",
            )


def _is_default_class(storage_class: Object) -> bool:
    annotations = storage_class["metadata"].get("annotations") or {}
    return annotations.get("storageclass.kubernetes.io/is-default-class") == "true"


def _unsupported_gateway_fields(kind: str, spec: Object) -> _Problems:
    if kind == "Gateway" and (name := spec.get("gatewayClassName")) != ingress.CLASS:
        yield "spec.gatewayClassName", f"the class {name}; its own class is {ingress.CLASS}"
    for field, value in _mappings(spec, "spec"):
        parent = field.rpartition(".")[2].partition("[")[0]
        if parent == "filters" and value.get("type") == "ExtensionRef":
            yield field, "the filter ExtensionRef"
        elif parent == "filters" and (kind, value.get("type")) == ("GRPCRoute", "RequestMirror"):
            yield field, "the filter RequestMirror in a GRPCRoute"
        elif parent == "listeners" and value.get("protocol") == "UDP":
            yield field, "UDP"
        elif parent == "addresses" and value.get("type") not in (None, "IPAddress"):
            yield field, f"addresses of the type {value['type']}"
        elif field.endswith((".parametersRef", ".tls.options")) and value:
            yield field, parent


def _mappings(value: Any, path: str) -> Iterator[tuple[str, Object]]:
    """Yield every mapping in a value, with its field path."""
    if isinstance(value, dict):
        yield path, value
        for key, item in value.items():
            yield from _mappings(item, f"{path}.{key}")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _mappings(item, f"{path}[{index}]")
