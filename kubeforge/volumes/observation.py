"""What the API and the nodes say about the volumes, before a move or a restore is decided."""

import functools
from collections.abc import Collection, Iterable, Iterator

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from control_plane.lib.volume_copies import messages, records
from kubeforge import api_lists, api_session, errors, fan_out
from kubeforge.volumes import agents as agent_calls


class Observed(msgspec.Struct, frozen=True, dict=True, kw_only=True):
    """`pods` are those that have not finished. `disks` has the nodes that can be reached.

    `failures` says why others that can be reached cannot work on volumes. The `leaving` nodes are no
    longer in the inventory.
    """

    pvs: dict[str, Object]
    pvcs: dict[str, Object]
    pods: list[Object]
    nodes: dict[str, Object]
    namespaces: dict[str, dict[str, str]]
    disks: dict[str, messages.Reply] = {}
    failures: dict[str, str] = {}
    used_bytes: dict[str, int] = {}
    leaving: frozenset[str] = frozenset()

    def local_volumes(self, node: str = "") -> list[str]:
        """Return the volumes that can be moved or restored, on one node or on all."""
        return [
            name
            for name, pv in self.pvs.items()
            if records.node_of(pv) and node in ("", records.node_of(pv))
            if pv["spec"]["csi"]["volumeHandle"] == name and not records.is_being_deleted(pv)
        ]

    def find(self, name: str) -> str:
        """Return the local volume of a PVC, or the PV of that name.

        Raises: errors.ConfigError.
        """
        volume = self.pvcs[name]["spec"].get("volumeName") if name in self.pvcs else name
        if volume not in self.local_volumes():
            raise errors.ConfigError([f"{name} has no local volume"], hint="see: kubeforge volumes list")
        return str(volume)

    def pvc_of(self, volume: str) -> Object | None:
        pvc = self.pvcs.get(str(records.claim_of(self.pvs[volume])))
        return pvc if pvc and pvc["spec"].get("volumeName") == volume else None

    def users(self, volumes: Iterable[str]) -> list[Object]:
        """Return the pods that use any of the volumes."""
        claims = {str(meta.key_of(pvc)) for volume in volumes if (pvc := self.pvc_of(volume))}
        positions = {position for claim in claims for position in self._users_by_claim.get(claim, ())}
        return [self.pods[position] for position in sorted(positions)]

    @functools.cached_property
    def _users_by_claim(self) -> dict[str, list[int]]:
        positions: dict[str, list[int]] = {}
        for position, pod in enumerate(self.pods):
            for claim in claims_of(pod):
                positions.setdefault(claim, []).append(position)
        return positions

    def groups(self, volumes: Iterable[str]) -> list[list[str]]:
        """Group the volumes with all others that have to be on the same node, because they share a pod."""
        groups, local = list[list[str]](), set(self.local_volumes())
        for first in volumes:
            if any(first in group for group in groups):
                continue
            group, node = [first], records.node_of(self.pvs[first])
            for volume in group:  # It grows meanwhile.
                for claim in (claim for pod in self.users([volume]) for claim in claims_of(pod)):
                    other = self.pvcs.get(claim, {"spec": {}})["spec"].get("volumeName")
                    if other in local and other not in group and records.node_of(self.pvs[other]) == node:
                        group.append(other)
            groups.append(group)
        return groups

    def is_opted_out(self, volume: str) -> bool:
        return records.policy_of(self.pvc_of(volume)).mode == "off"

    def accepts_live_copies(self, volume: str) -> bool:
        """Return whether the PVC has chosen copies that are not crash-consistent."""
        return meta.annotations_of(self.pvc_of(volume) or {}).get(records.MODE) == "live"

    def has_files(self, node: str, volume: str) -> bool:
        return node in self.disks and volume in self.disks[node].volumes

    def other_holders(self, volume: str) -> list[str]:
        """Return the nodes that have a volume's directory, if its own node is not known to have it."""
        if self.has_files(records.node_of(self.pvs[volume]), volume):
            return []
        return [node for node in self.disks if self.has_files(node, volume)]

    def is_ready(self, node: str) -> bool:
        return meta.is_condition_true(self.nodes.get(node, {}), "Ready")

    def is_lost(self, node: str) -> bool:
        """Return whether neither the cluster nor this computer hears from a node.

        Raises: errors.MachineError if only this computer cannot reach it.
        """
        if node in self.failures:
            return False
        if node not in self.disks and self.is_ready(node):
            raise errors.MachineError(
                [f"{node} cannot be reached, but its Node is Ready, so its pods may still be writing"],
                hint="repair the connection, or power the machine off and wait until its Node is NotReady",
            )
        return node not in self.disks


def claims_of(pod: Object) -> Iterator[str]:
    for volume in pod["spec"].get("volumes") or ():
        if "ephemeral" in volume:
            yield f"{meta.key_of(pod)}-{volume['name']}"
        elif source := volume.get("persistentVolumeClaim"):
            yield f"{meta.namespace_of(pod)}/{source['claimName']}"


def observe(agents: agent_calls.Agents) -> Observed:
    """Raises: errors.KubeforgeError."""

    async def read(api: rest.Client) -> Observed:
        async def by_key(resource: resources.GroupVersionResource) -> dict[str, Object]:
            return {str(meta.key_of(item)): item for item in (await api.list(resource)).items}

        namespaces = await by_key(resources.NAMESPACES)
        return Observed(
            pvs=await by_key(resources.PERSISTENT_VOLUMES),
            pvcs=await by_key(resources.PERSISTENT_VOLUME_CLAIMS),
            pods=await api_lists.pods(api, field_selector=api_lists.UNFINISHED),
            nodes=await by_key(resources.NODES),
            namespaces={name: dict(meta.labels_of(item)) for name, item in namespaces.items()},
        )

    observed = api_session.run(agents.state, read, doing="reading the volumes")
    outcomes = fan_out.outcomes(
        lambda node: agents.ask_node(node, messages.Inspect()),
        sorted(observed.nodes.keys() & agents.nodes),
        expected=(agent_calls.Unreachable, agent_calls.Failed),
        read_only=True,
    )
    return msgspec.structs.replace(
        observed,
        disks={outcome.item: outcome.result() for outcome in outcomes if not outcome.error},
        failures={
            outcome.item: outcome.error.message
            for outcome in outcomes
            if isinstance(outcome.error, agent_calls.Failed)
        },
        leaving=frozenset(agents.leaving),
    )


def measure(agents: agent_calls.Agents, observed: Observed, volumes: Collection[str]) -> Observed:
    """Add the `used_bytes` of the volumes. Those that cannot be reached are left out."""
    nodes = {volume: records.node_of(observed.pvs[volume]) for volume in volumes}
    replies = agents.inspect(observed.disks.keys() & nodes.values(), volumes, skips_failures=True)
    used_bytes = {
        volume: replies[node].used_bytes[volume]
        for volume, node in nodes.items()
        if node in replies and volume in replies[node].used_bytes
    }
    return msgspec.structs.replace(observed, used_bytes=used_bytes)
