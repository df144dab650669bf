"""The actions of the steps that change the CNI plugin. Each works from what it finds in the cluster."""

from collections.abc import Awaitable, Callable, Iterable, Mapping

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import DAEMON_SETS, NODES, PODS
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.addons import cni_manifests
from kubeforge.config import network_plugins
from kubeforge.health import verify
from kubeforge.inventory import model
from kubeforge.migrations import interface, node_by_node
from kubeforge.migrations import network_plugin_addons as addons
from kubeforge.migrations import network_plugin_addresses as addresses
from kubeforge.migrations import network_plugin_calico as calico
from kubeforge.migrations import network_plugin_machines as machines
from kubeforge.workloads import controllers

_BETWEEN_PLUGINS = "none"
RESTART_SECONDS = 120.0
"""How long the pods that stayed on a node get to recover, before the next node's turn comes anyway."""


def plugins_of(change: interface.Change) -> tuple[str, str]:
    return change.old[network_plugins.SETTING], change.new[network_plugins.SETTING]


def block_size(objects: Iterable[Object]) -> int:
    """Return the prefix length of the blocks in the pool that Calico's DaemonSet creates."""
    text = cni_manifests.configured_values(list(objects)).get("CALICO_IPV4POOL_BLOCK_SIZE", "")
    return int(text) if text.isdecimal() else addresses.DEFAULT_BLOCK_SIZE


def can_take_any_pod(node: Object) -> bool:
    taints = node["spec"].get("taints") or ()
    return not node["spec"].get("unschedulable") and all(
        item["effect"] == "PreferNoSchedule" for item in taints
    )


def _call[Result](run: interface.Run, requests: Callable[[rest.Client], Awaitable[Result]]) -> Result:
    return node_by_node.call(run.state, requests)


def _nodes(run: interface.Run) -> dict[str, Object]:
    return {meta.name_of(node): node for node in _call(run, lambda api: api.list(NODES)).items}


def _label(run: interface.Run, node: str, plugin: str | None) -> None:
    labels = {addons.LABEL: plugin}
    if calico.NAME in plugins_of(run.change):
        labels[calico.KEEP_BLOCKS_LABEL] = plugin and "kubeforge"
    _call(run, lambda api: api.patch(NODES, node, {"metadata": {"labels": labels}}))


def _address_plan(run: interface.Run) -> addresses.AddressPlan:
    async def follow(api: rest.Client) -> addresses.AddressPlan:
        size = block_size(await addons.live_objects(api, calico.NAME, DAEMON_SETS.kind))
        return await calico.follow_plan(api, size, run.reporter, run.downtime)

    if calico.NAME in plugins_of(run.change):
        return _call(run, follow)
    return addresses.plan_without_calico(_nodes(run).values())


def pull_images(wanted: model.Inventory, run: interface.Run) -> None:
    """Get the new plugin's images onto all nodes."""
    if addon := addons.read_source(wanted):
        run.reporter.step(addon.name, "pulling its images")
        machines.call_all(run, _nodes(run), "pull_images", lambda _: {"images": addons.images_of(addon)})


def connect(wanted: model.Inventory, run: interface.Run) -> None:
    """Install the new plugin for no node yet, and move pod traffic to the temporary routes."""
    for name in _nodes(run):
        _label(run, name, plugins_of(run.change)[0])
    if addon := addons.read_source(wanted):
        addons.install(run, addon)
    plan = _address_plan(run)
    try:
        machines.route(run, plan)
        verify.run(run.inventory, run.state, run.reporter.step)
    except errors.KubeforgeError:
        machines.call_all(run, plan.nodes, "deactivate_routes")
        raise


def switch_nodes(run: interface.Run) -> None:
    """Replace the plugin on one node after another."""
    switcher = _NodeSwitcher(run)
    switcher.update_routes()
    old, new = plugins_of(run.change)
    _call(run, lambda api: addons.restrict(api, old))
    _call(run, lambda api: addons.restrict(api, new))
    node_by_node.change_nodes(
        run,
        node_by_node.NodeChange(
            is_due=switcher.is_due, is_outdated=switcher.is_outdated, apply=switcher.apply
        ),
    )


def remove_old_plugin(run: interface.Run) -> None:
    old, new = plugins_of(run.change)
    addons.uninstall(run, old)
    _call(run, lambda api: addons.unrestrict(api, new))


def disconnect(run: interface.Run) -> None:
    """Hand pod traffic over to the new plugin. If that does not work, the temporary routes take it back."""
    names = list(_nodes(run))
    run.reporter.step("", "moving pod traffic off the temporary routes")
    try:
        machines.call_all(run, names, "deactivate_routes")
        verify.run(run.inventory, run.state, run.reporter.step)
    except errors.KubeforgeError:
        machines.call_all(run, names, "activate_routes")
        raise
    machines.call_all(run, names, "finish")
    if plugins_of(run.change)[1] == calico.NAME:
        _call(run, calico.release)
    for name in names:
        _label(run, name, None)


class _NodeSwitcher:
    def __init__(self, run: interface.Run) -> None:
        self._run = run
        self._old, self._new = plugins_of(run.change)
        self._switched: set[str] = set()
        self._routed: Mapping[str, addresses.NodeRanges] = {}

    def is_due(self, node: Object) -> bool:
        return meta.labels_of(node).get(addons.LABEL) != self._new

    def is_outdated(self, pod: Object) -> bool:
        """Select the pods to evict. `apply` restarts those that stay."""
        is_left = pod["spec"].get("nodeName") not in self._switched
        return is_left and addresses.uses_pod_network(pod) and not controllers.is_static(pod)

    def update_routes(self) -> None:
        """Follow Calico, which takes another block if a node runs out of addresses."""
        plan = _address_plan(self._run)
        if plan.nodes != self._routed:
            machines.route(self._run, plan)
            self._routed = plan.nodes

    def apply(self, name: str) -> None:
        run, nodes = self._run, _nodes(self._run)
        restarts: dict[str, int] = {}
        if self.is_due(nodes[name]):
            self.update_routes()
            restarts = _call(run, lambda api: _restart_counts(api, name, only_ready=True))
            self._remove_old_plugin(name)
            _label(run, name, self._new)
        self._wait_for_agents(self._new, name, are_wanted=True)
        machines.call_all(run, [name], "allow_pod_traffic")
        self._switched.add(name)
        _call(run, lambda api: self._wait_for_restarts(api, name, restarts))
        # Without another node, cluster DNS may have no pod until this one is uncordoned.
        if any(can_take_any_pod(node) for other, node in nodes.items() if other != name):
            verify.run(run.inventory, run.state, run.reporter.step, limit={name})

    def _remove_old_plugin(self, name: str) -> None:
        run = self._run
        _label(run, name, _BETWEEN_PLUGINS)
        self._wait_for_agents(self._old, name, are_wanted=False)
        daemon_sets = _call(run, lambda api: addons.live_objects(api, self._old, DAEMON_SETS.kind))
        agents = [f"{meta.namespace_of(item)}/{meta.name_of(item)}" for item in daemon_sets]
        parameters = machines.switch_parameters(run.inventory, self._old, self._new, agents)
        run.reporter.step(name, f"moving from {self._old} to {self._new}")
        machines.call_all(run, [name], "switch", lambda _: parameters)
        _call(run, lambda api: addons.forget_node(api, self._old, name))

    def _wait_for_agents(self, plugin: str, name: str, *, are_wanted: bool) -> None:
        step = self._run.reporter.step
        _call(self._run, lambda api: addons.wait_for_agents(api, plugin, name, step, are_wanted=are_wanted))

    async def _wait_for_restarts(self, api: rest.Client, name: str, before: Mapping[str, int]) -> None:
        """Wait for the pods that stayed, such as those of DaemonSets. Their status lags behind."""
        wait = api_session.wait_for(api, RESTART_SECONDS)
        while True:
            existing = await _restart_counts(api, name, only_ready=False)
            ready = await _restart_counts(api, name, only_ready=True)
            keys = [key for key in before.keys() & existing.keys() if ready.get(key, 0) <= before[key]]
            if not keys:
                return
            self._run.reporter.step(name, f"waiting for {controllers.list_names(keys)}")
            try:
                await wait.sleep(f"not ready again: {controllers.list_names(keys)}")
            except waiting.TimedOut as error:
                self._run.reporter.note(f"warning: {error.reason}")
                return


async def _restart_counts(api: rest.Client, node: str, *, only_ready: bool) -> dict[str, int]:
    return {
        str(meta.key_of(pod)): sum(
            item["restartCount"] for item in pod["status"].get("containerStatuses") or ()
        )
        for pod in (await api.list(PODS, field_selector=f"spec.nodeName={node}")).items
        if addresses.uses_pod_network(pod) and not meta.is_deleting(pod)
        if meta.is_condition_true(pod, "Ready") or not only_ready
    }
