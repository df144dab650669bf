"""Builds the registries for subresources."""

from collections.abc import Mapping

from control_plane.api import scheme
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.registry.subresources import (
    csr_approval,
    eviction,
    namespace_deletion,
    pods,
    priority_class_deletion,
    scale,
)
from control_plane.apiserver.registry.subresources.token import TokenIssuer, TokenRegistry

_CLASSES: dict[tuple[str, str], type[GenericRegistry]] = {
    ("", "namespaces"): namespace_deletion.NamespaceRegistry,
    ("scheduling.k8s.io", "priorityclasses"): priority_class_deletion.PriorityClassRegistry,
}


def registry_class(resource: scheme.Resource) -> type[GenericRegistry]:
    return _CLASSES.get((resource.group, resource.resource), GenericRegistry)


def build_subresource_registries(
    main: Mapping[tuple[str, str], GenericRegistry], token_issuer: TokenIssuer | None
) -> dict[tuple[str, str, str, str], Registry]:
    """All subresources besides ``status`` and those that stream (log, exec, proxy and the like)."""
    pod, namespace = main["", "pods"], main["", "namespaces"]
    requests = main["certificates.k8s.io", "certificatesigningrequests"]
    table: dict[tuple[str, str, str, str], Registry] = {
        ("", "v1", "bindings", ""): pods.BindingRegistry(pod, "bindings"),
        ("", "v1", "pods", "binding"): pods.BindingRegistry(pod, "pods/binding"),
        ("", "v1", "pods", "eviction"): eviction.EvictionRegistry(
            pod, main["policy", "poddisruptionbudgets"]
        ),
        ("", "v1", "pods", "ephemeralcontainers"): pods.EphemeralContainersRegistry(pod),
        ("", "v1", "pods", "resize"): pods.ResizeRegistry(pod),
        ("", "v1", "namespaces", "finalize"): namespace_deletion.FinalizeRegistry(namespace),
        ("", "v1", "serviceaccounts", "token"): TokenRegistry(token_issuer),
        (
            "certificates.k8s.io",
            "v1",
            "certificatesigningrequests",
            "approval",
        ): csr_approval.ApprovalRegistry(requests),
    }
    for (group, plural), registry in main.items():
        if registry.resource.subresource("scale") is not None:
            table[group, registry.resource.version, plural, "scale"] = scale.ScaleRegistry(registry)
    return table
