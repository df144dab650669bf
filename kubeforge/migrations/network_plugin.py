"""Changes the CNI plugin between the built-in network, flannel and Calico.

Each node runs exactly one plugin, which its label selects. The plugins never have to work together: for the
duration of the change, all traffic between the nodes' pods takes temporary routes that belong to neither.
Nodes are then drained and switched one at a time, and the new plugin takes the traffic over at the end.

The old plugin's add-on is not applied again, because its entry in the inventory may be gone.
"""

import functools
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from kubeforge import errors
from kubeforge.addons import sources
from kubeforge.config import bgp, network_plugins
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import model
from kubeforge.migrations import interface, node_by_node
from kubeforge.migrations import network_plugin_addons as addons
from kubeforge.migrations import network_plugin_checks as checks
from kubeforge.migrations import network_plugin_steps as actions
from kubeforge.preflight import facts
from kubeforge.state import local as states


class NetworkPlugin(interface.Kind):
    name = network_plugins.SETTING

    def wanted(self, inventory: model.Inventory) -> interface.Values:
        return {self.name: inventory.settings.network.plugin}

    def running(
        self, inventory: model.Inventory, members: Mapping[str, facts.Facts]
    ) -> interface.Values | None:
        plugins = {member.network_plugin for member in members.values()} - {""}
        if len(plugins) != 1 or {*plugins, inventory.settings.network.plugin} - {
            *network_plugins.INTERCHANGEABLE
        }:
            return None
        return {self.name: plugins.pop()}

    def with_values(self, inventory: model.Inventory, values: interface.Values) -> model.Inventory:
        """Encryption and BGP work only with the built-in network on all nodes, so they wait until the end."""
        name, settings = values[self.name], inventory.settings
        network = msgspec.structs.replace(settings.network, encryption="none", bgp=bgp.BgpSettings())
        settings = msgspec.structs.replace(settings, network=network)
        if name == network.plugin:
            return msgspec.structs.replace(inventory, settings=settings)
        plugins = {name, network.plugin} & network_plugins.PLUGINS.keys()
        others = tuple(addon for addon in settings.addons if addon.name not in plugins)
        settings = network_plugins.with_plugin(msgspec.structs.replace(settings, addons=others), name)
        # Calico gets its DNS pods before the first node changes, and keeps them until the last one has.
        prefers_dns_pods = inventory.prefers_dns_pods or network_plugins.needs_dns_pods(settings)
        return msgspec.structs.replace(inventory, settings=settings, prefers_dns_pods=prefers_dns_pods)

    def steps(self, change: interface.Change, inventory: model.Inventory) -> Sequence[interface.Step]:
        """Raises: errors.ConfigError if the old plugin would come back as an ordinary add-on."""
        old, new = actions.plugins_of(change)
        listed = {addon.name for addon in inventory.settings.addons}
        if inventory.settings.network.plugin == new and old in listed & network_plugins.PLUGINS.keys():
            raise errors.ConfigError(
                [f"network.plugin changes to {new}, but addons still lists {old}"],
                hint="remove that entry; the running plugin stays until no node needs it",
            )
        return (
            interface.Step(
                name="prepare",
                phase="add",
                description=f"prepare the nodes for {new}: its images, its services and its firewall rules",
                before=functools.partial(actions.pull_images, inventory),
            ),
            interface.Step(
                name="connect",
                phase="add",
                description="move traffic between pods to temporary routes, which work with both plugins",
                before=functools.partial(actions.connect, inventory),
                until="",
                restarts_pods=old == "calico",
            ),
            interface.Step(
                name="switch",
                phase="move",
                description=f"drain one node at a time, replace {old} with {new}, and restart its other pods",
                before=actions.switch_nodes,
                needs_backup=True,
                until="",
                restarts_pods=True,
            ),
            interface.Step(
                name="remove",
                phase="remove",
                description=f"uninstall {old}, and remove the temporary routes",
                before=actions.remove_old_plugin,
                after=actions.disconnect,
                needs_backup=True,
            ),
        )

    def problems(
        self,
        change: interface.Change,
        inventory: model.Inventory,
        state: states.ClusterState,
        members: Mapping[str, facts.Facts],
        consent: Consent = NO_CONSENT,
    ) -> Iterable[str]:
        """Raises: errors.ConfigError if an add-on cannot be read or downloaded."""
        old, new = actions.plugins_of(change)
        listed = sources.read(inventory)
        yield from checks.problems(old, inventory, _read_cluster(old, inventory, state), listed, consent)
        yield from checks.chained_plugin_problems(members)
        for name, member in sorted(members.items()) if new == network_plugins.BUILT_IN else ():
            if member.nftables_error and inventory.find_machine(name) in inventory.cluster:
                yield f"{name}: the built-in network needs nftables, which fails: {member.nftables_error}"

    def risks(
        self, change: interface.Change, inventory: model.Inventory, state: states.ClusterState
    ) -> Iterable[str]:
        old = actions.plugins_of(change)[0]
        return checks.risks(old, inventory, _read_cluster(old, inventory, state))

    def follow_ups(self, change: interface.Change, inventory: model.Inventory) -> Iterable[str]:
        network = inventory.settings.network
        if network.encryption != "none" and not network.mtu:
            yield "restart your pods, which started before network.encryption lowered the MTU"


def with_both_plugins(inventory: model.Inventory, members: Mapping[str, facts.Facts]) -> model.Inventory:
    """Return the inventory with which `down` also removes a plugin that the inventory no longer names."""
    installed = {member.network_plugin for member in members.values()} & set(network_plugins.INTERCHANGEABLE)
    if not (others := installed - {inventory.settings.network.plugin}):
        return inventory
    name = network_plugins.SETTING
    migration = model.Migration(kind=name, phase="move", step="switch", other={name: min(others)})
    return inventory.derive(migration=migration)


def _read_cluster(old: str, inventory: model.Inventory, state: states.ClusterState) -> checks.Cluster:
    new_addon = addons.read_source(inventory)
    return node_by_node.call(state, lambda api: checks.read_cluster(api, old, new_addon))
