"""Builds the discovery documents that list the served groups, versions and resources.

Both the legacy documents and aggregated discovery come from the catalog. The caller negotiates the format and
caches the result.

Source: kubernetes/apiserver pkg/endpoints/discovery, pkg/endpoints/discovery/aggregated; KEP-3352.
"""

import hashlib
from collections.abc import Sequence
from typing import Final, Literal

from control_plane.api import codec, meta, scheme
from control_plane.apiserver.registry.catalog import Catalog

type AggregatedVersion = Literal["v2", "v2beta1"]
type Prefix = Literal["/api", "/apis"]

AGGREGATED_GROUP: Final = "apidiscovery.k8s.io"


def api_versions(catalog: Catalog, server_address: str = "") -> meta.Object:
    """Returns the document for `/api`. `server_address` is the external `host:port`."""
    return {
        "kind": "APIVersions",
        "versions": list(catalog.served_versions("")),
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": server_address}],
    }


def api_group_list(catalog: Catalog) -> meta.Object:
    """Returns the document for `/apis`."""
    names = dict.fromkeys(group for group, _ in catalog.group_versions() if group)
    return {
        "kind": "APIGroupList",
        "apiVersion": "v1",
        "groups": [_group_entry(catalog, name) for name in names],
    }


def api_group(catalog: Catalog, group: str) -> meta.Object | None:
    """Returns the document for `/apis/<group>`, or None for an unknown group."""
    if not group or not catalog.served_versions(group):
        return None
    return {"kind": "APIGroup", "apiVersion": "v1", **_group_entry(catalog, group)}


def _group_entry(catalog: Catalog, group: str) -> meta.Object:
    versions = [
        {"groupVersion": f"{group}/{version}", "version": version}
        for version in catalog.served_versions(group)
    ]
    return {"name": group, "versions": versions, "preferredVersion": versions[0]}


def api_resource_list(catalog: Catalog, group: str, version: str) -> meta.Object | None:
    """Returns the resource list of a group version, or None if it is not served."""
    resources = catalog.resources_in_group_version(group, version)
    if not resources:
        return None
    document: meta.Object = {"kind": "APIResourceList"}
    if group:
        document["apiVersion"] = "v1"
    document["groupVersion"] = f"{group}/{version}" if group else version
    document["resources"] = [row for resource in resources for row in _api_resource_entries(resource)]
    return document


def _api_resource_entries(resource: scheme.Resource) -> list[meta.Object]:
    row: meta.Object = {
        "name": resource.resource,
        "singularName": resource.singular,
        "namespaced": resource.namespaced,
        "kind": resource.kind,
        "verbs": list(resource.verbs),
    }
    if resource.short_names:
        row["shortNames"] = list(resource.short_names)
    if resource.categories:
        row["categories"] = list(resource.categories)
    if resource.is_stored:
        row["storageVersionHash"] = resource.storage_version_hash
    return [row, *(_subresource_entry(resource, entry) for entry in resource.subresources)]


def _subresource_entry(resource: scheme.Resource, entry: scheme.Subresource) -> meta.Object:
    row: meta.Object = {
        "name": f"{resource.resource}/{entry.name}",
        "singularName": "",
        "namespaced": resource.namespaced,
    }
    if (entry.kind.group, entry.kind.version) != (resource.group, resource.version):
        row |= {"group": entry.kind.group, "version": entry.kind.version}
    return row | {"kind": entry.kind.kind, "verbs": list(entry.verbs)}


def aggregated_discovery_document(
    catalog: Catalog, prefix: Prefix, version: AggregatedVersion
) -> tuple[bytes, str]:
    """Everything below `/api` or `/apis` as one document, and its ETag with the quotes."""
    is_core = prefix == "/api"
    groups = [
        group
        for group in dict.fromkeys(group for group, _ in catalog.group_versions())
        if (group == "") == is_core
    ]
    document = {
        "kind": "APIGroupDiscoveryList",
        "apiVersion": f"{AGGREGATED_GROUP}/{version}",
        "metadata": {},
        "items": [_aggregated_group(catalog, group) for group in groups],
    }
    data = codec.encode(document)
    return data, f'"{hashlib.sha512(data).hexdigest().upper()}"'


def aggregated_content_type(version: AggregatedVersion) -> str:
    """The media type of an aggregated document, as clients ask for it in Accept."""
    return f"application/json;g={AGGREGATED_GROUP};v={version};as=APIGroupDiscoveryList"


def _aggregated_group(catalog: Catalog, group: str) -> meta.Object:
    metadata: meta.Object = {"name": group} if group else {}
    return {
        "metadata": metadata,
        "versions": [
            {
                "version": version,
                "resources": [
                    _aggregated_resource(
                        resource, catalog.custom_resource_entry(group, version, resource.resource) is not None
                    )
                    for resource in catalog.resources_in_group_version(group, version)
                ],
                "freshness": "Current",
            }
            for version in catalog.served_versions(group)
        ],
    }


def _aggregated_resource(resource: scheme.Resource, is_custom: bool) -> meta.Object:
    """Describes one resource. Built-in kinds only state a group and version that differ from its own."""
    parent = None if is_custom else resource
    entry: meta.Object = {
        "resource": resource.resource,
        "responseKind": _response_kind(resource.gvk, parent),
        "scope": "Namespaced" if resource.namespaced else "Cluster",
        "singularResource": resource.singular,
        "verbs": list(resource.verbs),
    }
    if resource.short_names:
        entry["shortNames"] = list(resource.short_names)
    if resource.categories:
        entry["categories"] = list(resource.categories)
    if resource.subresources:
        entry["subresources"] = _aggregated_subresources(resource.subresources, parent)
    return entry


def _aggregated_subresources(
    subresources: Sequence[scheme.Subresource], parent: scheme.Resource | None
) -> list[meta.Object]:
    return [
        {
            "subresource": entry.name,
            "responseKind": _response_kind(entry.kind, parent),
            "verbs": list(entry.verbs),
        }
        for entry in subresources
    ]


def _response_kind(kind: meta.GroupVersionKind, parent: scheme.Resource | None) -> meta.Object:
    if parent is not None and (kind.group, kind.version) == (parent.group, parent.version):
        return {"group": "", "version": "", "kind": kind.kind}
    return {"group": kind.group, "version": kind.version, "kind": kind.kind}
