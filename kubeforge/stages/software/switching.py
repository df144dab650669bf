"""Decides what a switch between our components and upstream's binaries changes and risks. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from kubeforge.config import node_storage, software, upstream
from kubeforge.inventory import model
from kubeforge.inventory import upstream as selection
from kubeforge.stages.software import installed, version_skew

Layout = dict[tuple[str, str], str]
"""Upstream's version by machine and component, or "" for our service."""
_API, _CONTROLLERS = "kube-apiserver", "kube-controller-manager"


class Switch(msgspec.Struct, frozen=True, kw_only=True):
    """A planned switch between our components and upstream's.

    `changes` pairs a machine with a sentence. The user must confirm `risks`.
    """

    changes: tuple[tuple[str, str], ...] = ()
    risks: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    nodes_first: bool = False


def plan_switch(
    inventory: model.Inventory,
    programs: Mapping[str, Mapping[str, installed.Program]],
    *,
    portable_containers: bool,
) -> Switch:
    """Compare the settings with the `programs` on each machine."""
    version = inventory.settings.upstream.version.removeprefix("v")
    new_versions = {
        (machine.name, name): version if name in selection.upstream_components(inventory, machine) else ""
        for machine in inventory.cluster
        for name in selection.components_on_machine(inventory, machine)
    }
    old_versions = {
        key: programs[key[0]][key[1]].version for key in new_versions if key[1] in programs[key[0]]
    }
    if not old_versions and any(new_versions.values()):
        problem = (
            "a new cluster needs our control plane to create its roles and approve its kubelets' "
            "certificates; run kubeforge up without the upstream setting first"
        )
        return Switch(problems=(problem,))
    changed_keys = [key for key in old_versions if old_versions[key] != new_versions[key]]
    if not changed_keys:
        return Switch()

    def minor_versions(layout: Layout, component: str) -> set[int]:
        default = inventory.settings.kubernetes_version
        return {
            software.parse_version(version or default)[1]
            for (_, name), version in layout.items()
            if name == component
        }

    old, new = minor_versions(old_versions, _API), minor_versions(new_versions, _API)
    risks = list(version_skew.apiserver_skew_risks(min(old | new), max(old | new)))
    for name in upstream.COMPONENTS[1:]:
        risks += version_skew.client_skew_risks(name, minor_versions(new_versions, name), new)
    known_losses = set(_unavailable_features(inventory, old_versions))
    risks += [
        lost_feature
        for lost_feature in _unavailable_features(inventory, new_versions)
        if lost_feature not in known_losses
    ]
    if not portable_containers and any(
        key[1] in ("kubelet", _CONTROLLERS) and not old_versions[key] for key in changed_keys
    ):
        risks.append(
            "This cluster was created by KubeForge 0.1. Upstream's kubelet restarts the containers "
            "that were started before upstream.version was set, and its controllers replace the pods of "
            "older StatefulSets and DaemonSets whose template contains <, > or &. Both happen only once."
        )
    return Switch(
        changes=tuple(
            (
                key[0],
                (
                    f"switch {key[1]} from {_implementation_label(old_versions[key])} "
                    f"to {_implementation_label(new_versions[key])}"
                ),
            )
            for key in changed_keys
        ),
        risks=tuple(risks),
        nodes_first=bool(old) and min(new) < min(old),
    )


def _implementation_label(version: str) -> str:
    return f"upstream {version}" if version else "KubeForge"


def _unavailable_features(inventory: model.Inventory, layout: Layout) -> Iterator[str]:
    """Yield the features that do not work in a layout, because only our services have them."""
    settings = inventory.settings
    upstream_names = {name for (_, name), version in layout.items() if version}
    builtin_names = {name for (_, name), version in layout.items() if not version}
    if _API in upstream_names:
        yield "Upstream's API server rejects the user tokens of `kubeforge kubeconfig --user`."
    if _API not in builtin_names and _CONTROLLERS in builtin_names:
        yield (
            "ResourceQuota usage is not recalculated, because that takes either our API server or upstream's "
            "controller manager. Switch the controller manager too."
        )
    if _CONTROLLERS in upstream_names:
        features = ["VolumeSnapshots", "backup metrics"]
        features += ["the status of Ingresses and Gateways"] if settings.gateway.enabled else []
        if node_storage.is_enabled(settings.node_storage, settings.provider):
            features.append("the placement of local PVCs that bind immediately")
        yield f"While upstream's controller manager is the leader, these stop: {', '.join(features)}."
        yield (
            "Upstream's controller manager does not approve new or renewed certificates for kubelet serving "
            "and for our node services. Approve them with `kubectl certificate approve`."
        )
    for name in sorted(upstream_names):
        for flag in sorted(
            settings.component_flags.get(name, {}).keys() & selection.kubeforge_only_flags(name)
        ):
            yield f"Upstream's {name} has no flag --{flag}, so it runs without it."
