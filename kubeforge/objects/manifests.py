"""Renders the templates of built-in objects, and compares them with live objects. No API requests."""

import base64
import functools
import hashlib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import jinja2
import msgspec
import yaml

from control_plane.api import node_addresses, yaml_merges
from control_plane.api import node_storage as names
from control_plane.api import resources as api_resources
from control_plane.api.data_sources import SNAPSHOT_CLASSES
from control_plane.api.meta import Object
from control_plane.lib.gateway import ingress_classes
from kubeforge import yaml_writer
from kubeforge.config import dns, node_storage, software
from kubeforge.inventory import hybrid, model, reserved_ports, upstream
from kubeforge.inventory.features import table as features
from kubeforge.objects import csi, ownership, scrape_targets, snapshot_crds
from kubeforge.pki import apiserver_sans, bootstrap_tokens
from kubeforge.software.bundle import images

MANAGED_BY_LABEL = ownership.MANAGED_BY_LABEL
MANAGED_BY = dict([MANAGED_BY_LABEL])
"""The label on every object that KubeForge manages."""
ADDON_LABEL = "kubeforge.io/addon"
_ADDONS = {template: feature.name for feature in features.FEATURES for template in feature.templates}
"""The add-on name of each template that forms a built-in add-on."""
_RBAC = "rbac.authorization.k8s.io/v1"
_DEFAULT_CLASS = (
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
)
RETIRED_OBJECTS: tuple[Object, ...] = (
    {"apiVersion": _RBAC, "kind": "ClusterRoleBinding", "metadata": {"name": "kubeforge:kube-network"}},
    {"apiVersion": _RBAC, "kind": "ClusterRole", "metadata": {"name": "kubeforge:kube-network"}},
)
"""The RBAC objects of kube-network's former shared identity, deleted once all machines are upgraded."""
RESOURCES = {
    (resource.api_version, resource.kind): resource
    for resource in (*vars(api_resources).values(), snapshot_crds.CRDS, SNAPSHOT_CLASSES)
    if isinstance(resource, api_resources.GroupVersionResource)
}


@functools.cache
def _environment(directory: Path) -> jinja2.Environment:
    """Return the environment, which keeps compiled templates. A run renders them several times."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(directory),
        undefined=jinja2.StrictUndefined,
        keep_trailing_newline=True,
        trim_blocks=True,
    )
    environment.filters["b64"] = _base64
    environment.filters["text"] = yaml_writer.scalar
    return environment


def render(directory: Path, values: Mapping[str, Any]) -> list[Object]:
    """Return the objects of every `*.yaml.j2` in `directory`, files in order of their names."""
    objects: list[Object] = []
    for path in sorted(directory.glob("*.yaml.j2")):
        text = _environment(directory).get_template(path.name).render(values)
        labels = {ADDON_LABEL: _ADDONS[path.name]} if path.name in _ADDONS else {}
        documents = msgspec.json.decode(_as_json(text))
        objects += [_with_labels(document, labels) for document in documents if document]
    return objects


@functools.lru_cache(maxsize=64)
def _as_json(text: str) -> bytes:
    """A run renders the same text up to nine times, and each caller needs its own copy."""
    return msgspec.json.encode(list(yaml.load_all(text, Loader=yaml_merges.SafeLoader)))


def _with_labels(document: Object, extra_labels: Mapping[str, str]) -> Object:
    metadata = document["metadata"]
    return {
        **document,
        "metadata": {**metadata, "labels": {**metadata.get("labels", {}), **MANAGED_BY, **extra_labels}},
    }


def disabled_addon_objects(directory: Path, values: Mapping[str, Any]) -> list[Object]:
    """Return the objects of add-ons that are switched off, as they were written when they were on."""
    optional_features = values["optional"]
    if all(values[name] == value for name, value in optional_features.items()):
        return []
    enabled_names = {display_name(obj) for obj in render(directory, values)}
    all_objects = render(directory, {**values, **optional_features})
    unwanted_objects = [
        obj
        for obj in all_objects
        if display_name(obj) not in enabled_names and obj["kind"] != snapshot_crds.CRDS.kind
    ]
    # Admission policies go last, because they restrict the permissions among the other objects.
    return sorted(unwanted_objects, key=lambda obj: obj["kind"].startswith("ValidatingAdmissionPolicy"))


def is_managed_by_kubeforge(actual: Object) -> bool:
    """Return whether KubeForge created an object, as opposed to a user who chose the same name."""
    return ownership.is_ours(actual)


def template_values(
    inventory: model.Inventory,
    ca: bytes,
    bootstrap_token: str,
    expiration: str,
    joining: Iterable[str] = (),
    *,
    has_default_class: bool = False,
    has_default_snapshots: bool = False,
    has_dns_without_pods: bool = False,
) -> dict[str, Any]:
    """Return the template variables.

    The tokens of the `joining` nodes are derived from `bootstrap_token`, and an empty one omits them.
    `has_default_class` means that the cluster has another default StorageClass, and
    `has_default_snapshots` the same for node-storage's VolumeSnapshotClass. `has_dns_without_pods` means that
    cluster-dns alone serves the cluster so far, which only a setting changes. The variable `optional` holds
    the values that enable each optional add-on.
    """
    settings = inventory.settings
    storage = settings.node_storage
    has_storage = node_storage.is_enabled(storage, settings.provider)
    has_cloud_class = settings.cloud.csi and csi.cloud_driver(settings) is not None
    corefile = dns.render_corefile(settings.dns, settings.cluster_domain)
    adds_dns_pods = inventory.prefers_dns_pods and not has_dns_without_pods
    node_tokens = {
        name: bootstrap_tokens.token_for_node(bootstrap_token, name)
        for name in sorted(joining)
        if bootstrap_token
    }
    optional_features = {
        "cluster_dns": True,
        # With an external provider, CoreDNS belongs to the user even if KubeForge once deployed it.
        "coredns": settings.dns.provider != "external",
        "csi": csi.cloud_driver(settings),
        "metrics_server": True,
        "pod_security": "baseline",
        "allowed_external_ips": ["default/192.0.2.1"],
        # In a cloud, node-storage exists only if it was configured.
        "node_storage": has_storage or storage.enabled is not None,
        "encryption": True,
        "class_annotations": {"kubeforge.io/also-serves": "nginx"},
        "scrape_targets": [
            target._replace(machines=()) for target in scrape_targets.all_scrape_targets(inventory)
        ],
    }
    return {
        "cluster_name": settings.name,
        "cluster_domain": settings.cluster_domain,
        "kubernetes_version": upstream.api_server_version(inventory),
        "upstream_api_server": upstream.uses_upstream(inventory, "kube-apiserver"),
        "pod_cidr": str(settings.pod_cidr),
        "service_cidr": str(settings.service_cidr),
        # During a migration, `service_cidr` needs an object too, because the default one is replaced.
        "service_cidrs": [
            str(cidr)
            for cidr in inventory.service_cidrs[0 if inventory.coexisting_values("service_cidr") else 1 :]
        ],
        "dns_address": str(inventory.dns_service_ip),
        "dns": settings.dns,
        "cluster_dns": settings.dns.provider == "kubeforge",
        "coredns": settings.dns.provider == "coredns" or adds_dns_pods,
        # The PodDisruptionBudget would keep two pods on the only node from being drained.
        "coredns_replicas": 1 if adds_dns_pods and len(inventory.cluster) == 1 else settings.dns.replicas,
        "corefile": corefile,
        "corefile_sha256": hashlib.sha256(corefile.encode()).hexdigest(),
        "api_host": inventory.api_host,
        "api_port": settings.api.port,
        "api_url": inventory.api_url,
        "ca": ca,
        "machines": {
            machine.name: [*filter(None, (machine.address, machine.second))] for machine in inventory.cluster
        },
        "gateways": inventory.confined_gateways,
        "api_names": list(apiserver_sans.sans_for_cluster(inventory)),
        "bootstrap_token": bootstrap_token,
        "bootstrap_expiration": expiration,
        "node_tokens": node_tokens,
        "nodes_by_token": {token.partition(".")[0]: [name] for name, token in node_tokens.items()},
        "test_image": settings.images.test or images.BUSYBOX,
        "own_image": not settings.images.test,
        "cloud_provider": inventory.cloud_provider,
        "uses_node_addresses": settings.metal_load_balancer.node_addresses,
        "control_plane_count": len(inventory.control_plane),
        "csi": optional_features["csi"] if settings.cloud.csi else None,
        "outside": hybrid.OUTSIDE_CLOUD_LABEL
        if any(map(hybrid.is_outside_cloud, inventory.machines))
        else "",
        "csi_images": csi.sidecar_images(settings),
        "metrics_server": settings.metrics_server,
        "metrics_server_addresses": sorted(machine.address for machine in inventory.control_plane)
        if software.parse_version(upstream.api_server_version(inventory)) < (1, 34)
        else [],
        "node_storage": has_storage,
        "encryption": settings.network.encryption != "none",
        "encryption_annotations": [node_addresses.WIREGUARD_KEY, node_addresses.IPSEC],
        "node_storage_driver": names.DRIVER,
        "node_storage_classes": sorted(set(storage.classes) - {node_storage.CLASS}),
        "node_storage_default": storage.default and not has_default_class and not has_cloud_class,
        "node_storage_default_snapshots": not has_default_snapshots,
        "class_annotations": _class_annotations(inventory) if settings.gateway.enabled else {},
        "scrape_targets": scrape_targets.enabled_scrape_targets(inventory),
        "runtimes": settings.runtimes,
        "pod_security": settings.hardening if settings.hardening in ("baseline", "restricted") else "",
        "allowed_external_ips": [
            f"{namespace}/{address}"
            for namespace, addresses in sorted(settings.allowed_external_ips.items())
            for address in addresses
        ],
        "optional": optional_features,
    }


def _class_annotations(inventory: model.Inventory) -> dict[str, str]:
    reserved = {"kubeforge.io/reserved-ports": reserved_ports.for_listeners(inventory)}
    http_port, https_port = inventory.derived.previous_gateway_ports or inventory.settings.gateway.ports
    served = msgspec.structs.replace(inventory.settings.gateway, http_port=http_port, https_port=https_port)
    annotations = served.class_annotations | reserved
    if not inventory.derived.are_routes_checked:
        del annotations[ingress_classes.PROTECTIONS_CHECKED]
        if served.external_names is None:
            annotations.pop(ingress_classes.EXTERNAL_NAMES, None)
    return annotations


def has_default_storage_class(classes: Iterable[Object]) -> bool:
    """Return whether a StorageClass other than node-storage is the default."""
    return any(
        (storage_class["metadata"].get("annotations") or {}).get(key) == "true"
        for storage_class in classes
        if storage_class["metadata"]["name"] != node_storage.CLASS
        for key in _DEFAULT_CLASS
    )


def merge_patch(desired: Any, actual: Any) -> Any:
    """Return the merge patch that makes `actual` contain `desired`, or None if it already does.

    Keys that only `actual` has are kept. Lists of equal length are compared item by item in the same way,
    because the server adds defaults to items.
    """
    if isinstance(desired, dict) and isinstance(actual, dict):
        patch: dict[str, Any] = {}
        for key, value in desired.items():
            if key not in actual:
                patch[key] = value
                continue
            child_patch = merge_patch(value, actual[key])
            if child_patch is not None:
                patch[key] = child_patch
        return patch or None
    if isinstance(desired, list) and isinstance(actual, list):
        is_unchanged = len(desired) == len(actual) and all(
            merge_patch(desired_item, actual_item) is None
            for desired_item, actual_item in zip(desired, actual, strict=True)
        )
        return None if is_unchanged else desired
    return None if desired == actual else desired


def display_name(obj: Object) -> str:
    """Return an object's display name, such as `Service kube-system/kube-dns`."""
    meta = obj["metadata"]
    namespace = f"{meta['namespace']}/" if meta.get("namespace") else ""
    return f"{obj['kind']} {namespace}{meta['name']}"


def _base64(value: str | bytes) -> str:
    return base64.b64encode(value.encode() if isinstance(value, str) else value).decode()
