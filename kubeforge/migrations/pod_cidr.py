"""Changes `pod_cidr` and the mask sizes.

A CIDR that only grows takes one rollout. Otherwise all machines first accept both CIDRs, and each Node
then gets a new range. Meanwhile the controller manager allocates none: upstream's does not start
while a Node's range is outside its CIDR, and neither knows of ranges that old pods still use.
"""

import functools
import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from string.templatelib import Template

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import NODES, GroupVersionResource
from kubeforge import api_lists
from kubeforge.config import families, network_plugins
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import model, node_cidrs, upstream
from kubeforge.migrations import interface, node_by_node
from kubeforge.migrations import pod_cidr_calico as calico
from kubeforge.migrations import pod_cidr_checks as checks
from kubeforge.migrations import pod_cidr_nodes as nodes
from kubeforge.migrations import pod_cidr_ranges as ranges
from kubeforge.migrations.node_by_node import call
from kubeforge.preflight import facts, immutable_settings
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import local as states
from kubeforge.workloads import controllers, eviction


class PodCidr(interface.Kind):
    name = "pod_cidr"

    def __init__(self, *, resizes_nodes: bool = False) -> None:
        """With `resizes_nodes`, a new mask size also applies to existing nodes."""
        self._resizes_nodes = resizes_nodes

    def wanted(self, inventory: model.Inventory) -> interface.Values:
        return {
            name: str(getattr(inventory.settings, name)) for name in (ranges.CIDR, *ranges.MASKS.values())
        }

    def running(
        self, inventory: model.Inventory, members: Mapping[str, facts.Facts]
    ) -> interface.Values | None:
        """Other IP families are left to the preflight checks, which allow only adding one.

        Earlier releases apply a new mask size to new nodes only, and so does `up` without the flag.
        """
        settings = inventory.settings
        if any("cluster-cidr" in flags for flags in settings.component_flags.values()):
            return None
        texts = sorted({found.flags.get("cluster-cidr", "") for found in members.values()} - {""})
        text = next((text for text in texts if text != str(settings.pod_cidr)), str(settings.pod_cidr))
        try:
            cidrs = families.parse(text)
        except ValueError:
            return None
        resizes = self._resizes_nodes and node_cidrs.can_be_resized(settings)
        if cidrs.ip_versions != settings.pod_cidr.ip_versions or (cidrs == settings.pod_cidr and not resizes):
            return None
        values = self.wanted(inventory) | {ranges.CIDR: str(cidrs)}
        for version in cidrs.ip_versions:
            flag = "node-cidr-mask-size" + (f"-ipv{version}" if cidrs.second else "")
            masks = [found.flags[flag] for found in members.values() if flag in found.flags]
            masks += _node_masks(members.values(), version) if resizes else []
            name = ranges.MASKS[version]
            values[name] = next((mask for mask in masks if mask != values[name]), values[name])
        return values

    def with_values(self, inventory: model.Inventory, values: interface.Values) -> model.Inventory:
        settings = msgspec.structs.replace(
            inventory.settings,
            pod_cidr=families.parse(values[ranges.CIDR]),
            **{name: int(values[name]) for name in ranges.MASKS.values()},
        )
        return msgspec.structs.replace(inventory, settings=settings)

    def steps(self, change: interface.Change, inventory: model.Inventory) -> Sequence[interface.Step]:
        if ranges.is_growth(change, inventory.settings):
            return [
                interface.Step(
                    name="grow_pod_cidr",
                    phase="remove",
                    description="give all machines the larger pod CIDR; nodes and pods keep their addresses",
                    before=lambda run: _Move(run).finish_interrupted_node(),
                    after=_open_calico_pools,
                )
            ]
        return [
            interface.Step(
                name="add_pod_cidr",
                phase="add",
                description="have all machines accept the old and the new ranges",
                before=lambda run: _assign_missing_ranges(run, run.change.old),
            ),
            interface.Step(
                name="move_nodes",
                phase="move",
                description="give each node its new range, and replace its pods",
                before=lambda run: _Move(run).move_all(),
                until="",
                restarts_pods=True,
            ),
            interface.Step(
                name="remove_pod_cidr",
                phase="remove",
                description="remove the old ranges from all machines",
                needs_backup=inventory.settings.network.plugin == "calico",
            ),
        ]

    def problems(
        self,
        change: interface.Change,
        inventory: model.Inventory,
        state: states.ClusterState,
        members: Mapping[str, facts.Facts],
        consent: Consent = NO_CONSENT,
    ) -> Iterable[str]:
        # A change of the CNI plugin comes later.
        for plugin in sorted({found.network_plugin for found in members.values()} - {""})[:1]:
            network = msgspec.structs.replace(inventory.settings.network, plugin=plugin)
            settings = msgspec.structs.replace(inventory.settings, network=network)
            inventory = msgspec.structs.replace(inventory, settings=settings)
        return list(checks.setting_problems(change, inventory, members)) or call(
            state, lambda api: checks.cluster_problems(api, change, inventory)
        )

    def risks(
        self, change: interface.Change, inventory: model.Inventory, state: states.ClusterState
    ) -> Iterable[str]:
        return call(state, lambda api: checks.risks(api, change, inventory))

    def follow_ups(self, change: interface.Change, inventory: model.Inventory) -> Iterable[str]:
        if change.old[ranges.CIDR] != change.new[ranges.CIDR]:
            yield (
                f"Replace {change.old[ranges.CIDR]} with {change.new[ranges.CIDR]} wherever you have "
                "named it, such as in ipBlocks, add-ons, routers and firewalls."
            )


def _wait_for_range_script(text: str) -> Template:
    return t"""
for attempt in $(seq 300); do grep -qF {text} /etc/cni/net.d/10-kubeforge.conflist && exit; sleep 0.2; done
echo kube-network does not use the new range {text}, see: kubeforge logs -u kube-network >&2; exit 1
"""


def with_ranges_of_nodes(
    inventory: model.Inventory, members: Mapping[str, facts.Facts], state: states.ClusterState
) -> dict[str, facts.Facts]:
    """Replace the ranges that machines report with those of their Nodes, if any has another size."""
    if not any(immutable_settings.mask_size_warnings(inventory, members)):
        return dict(members)
    cidrs = {
        node["metadata"]["name"]: tuple(node["spec"].get("podCIDRs") or ())
        for node in call(state, lambda api: api.list(NODES)).items
    }
    return {
        name: msgspec.structs.replace(found, pod_ranges=cidrs.get(name, ()) if found.pod_ranges else ())
        for name, found in members.items()
    }


def _node_masks(members: Iterable[facts.Facts], version: int) -> list[str]:
    networks = [ipaddress.ip_network(text) for found in members for text in found.pod_ranges]
    return sorted({str(network.prefixlen) for network in networks if network.version == version})


def _assign_missing_ranges(run: interface.Run, values: interface.Values) -> None:
    settings = run.inventory.settings
    if node_cidrs.are_in_pod_cidr(settings):
        call(run.state, lambda api: nodes.assign_missing_ranges(api, ranges.Target.of(values, settings)))


def _open_calico_pools(run: interface.Run) -> None:
    if run.inventory.settings.network.plugin == "calico":
        call(run.state, lambda api: calico.open_new_pools(api, *checks.calico_cidrs(run.change)))


def run_on_node(run: interface.Run, name: str, script: shell.Script) -> None:
    """Raises: ssh.Unreachable."""
    machine = node_by_node.machine_of(run.inventory, name)
    with ssh.connect(machine, run.state.known_hosts) as client:
        ssh.run_as_root(client, machine, script)


class _Move:
    """Gives the nodes their new ranges."""

    def __init__(self, run: interface.Run) -> None:
        self._run, settings = run, run.inventory.settings
        self._old = ranges.Target.of(run.change.old, settings)
        self._new = ranges.Target.of(run.change.new, settings)
        self._is_built_in = not network_plugins.is_third_party(settings)
        self._valid_ranges: dict[str, list[families.Network]] = {}
        """By node, where its pods may have their addresses."""

    def move_all(self) -> None:
        run = self._run
        call(run.state, nodes.finish_replacement)
        _assign_missing_ranges(run, run.change.new)
        _open_calico_pools(run)
        self._change_nodes()
        # Calico's pods can be anywhere, and a pod that was starting had not reported its address.
        pods = call(run.state, api_lists.pods)
        node_by_node.warn_of_unmanaged_pods(run.reporter, pods, self._is_outdated)
        for pod in filter(controllers.is_static, pods):
            if controllers.is_running(pod) and self._is_outdated(pod):
                node_by_node.restart_static_pods(run.inventory, run.state, pod["spec"]["nodeName"], [pod])
        request = eviction.Request(selects=self._is_outdated, downtime=run.downtime)
        call(
            run.state, lambda api: eviction.evict_pods(api, request, lambda text: run.reporter.step("", text))
        )
        if run.inventory.settings.network.plugin == "calico":
            call(run.state, calico.delete_old_pools)

    def finish_interrupted_node(self) -> None:
        """Growing may reverse a change that shrank the CIDR, and was interrupted on a node."""
        call(self._run.state, nodes.finish_replacement)
        everywhere = tuple(cidr.supernet(new_prefix=0) for cidr in self._new.cidrs)
        self._new = msgspec.structs.replace(self._new, cidrs=everywhere, resizes=False)
        self._change_nodes()

    def _change_nodes(self) -> None:
        state = self._run.state
        for node in call(state, lambda api: api.list(NODES)).items:
            self._note_ranges(node)
        change = node_by_node.NodeChange(
            is_due=self._new.is_due,
            is_outdated=self._is_outdated,
            apply=self._give_new_ranges,
            finish=lambda name: call(state, lambda api: nodes.forget_previous_ranges(api, name)),
            old_pods_keep_working=True,
        )
        node_by_node.change_nodes(self._run, change)

    def _note_ranges(self, node: Object) -> None:
        self._valid_ranges[meta.name_of(node)] = list(filter(self._new.accepts, ranges.node_ranges(node)))

    def _is_outdated(self, pod: Object) -> bool:
        valid = self._valid_ranges.get(pod["spec"].get("nodeName", ""))
        if not self._is_built_in or valid is None:
            return checks.is_in_old_cidr_only(pod, self._old, self._new)
        return not all(any(ip in network for network in valid) for ip in ranges.pod_addresses(pod))

    @functools.cached_property
    def _dependent_resources(self) -> set[GroupVersionResource]:
        return call(self._run.state, nodes.find_dependent_resources)

    def _recreate(self, name: str) -> Object:
        resources = self._dependent_resources
        return call(
            self._run.state,
            lambda api: nodes.recreate_with_ranges(
                api, name, self._new, resources, keeps_previous=self._is_built_in
            ),
            "run kubeforge up again at once; a Node that is missing is saved in the Secret "
            f"{nodes.NAMESPACE}/{nodes.RECORD}, and its pods are deleted after a minute",
        )

    def _give_new_ranges(self, name: str) -> None:
        run = self._run
        node = call(
            run.state,
            lambda api: nodes.reassign_ranges(api, name, self._new, keeps_previous=self._is_built_in),
        ) or self._recreate(name)
        self._note_ranges(node)
        if "kubelet" in upstream.upstream_components(
            run.inventory, node_by_node.machine_of(run.inventory, name)
        ):
            # It remembers a recreated Node's UID, and would make that the owner of its CSINode again.
            run_on_node(run, name, t"systemctl restart kubelet")
        for network in ranges.node_ranges(node) if self._is_built_in else ():
            run_on_node(run, name, _wait_for_range_script(f'"{network}"'))
