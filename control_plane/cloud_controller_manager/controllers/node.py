"""The cloud node controller, which initializes Nodes from the cloud provider.

It sets the provider ID, addresses and labels, and then removes the uninitialized taint. Afterwards it keeps
the addresses and labels up to date.

Source: k8s.io/cloud-provider/controllers/node/node_controller.go.
"""

import logging

from control_plane.api import meta
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.cloud_controller_manager.context import CloudContext
from control_plane.cloud_controller_manager.interface import (
    Address,
    CloudError,
    Instances,
    Machine,
    NoSuchMachine,
    has_foreign_provider_id,
)

log = logging.getLogger(__name__)

UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
PROVIDED_IP = "alpha.kubernetes.io/provided-node-ip"
_LABELS = (
    ("instance_type", ("node.kubernetes.io/instance-type", "beta.kubernetes.io/instance-type")),
    ("zone", ("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone")),
    ("region", ("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region")),
)


def instance_labels(machine: Machine) -> dict[str, str]:
    """Returns the Node labels that describe an instance."""
    labels = dict(machine.labels)
    for field, names in _LABELS:
        value = getattr(machine, field)
        if value:
            labels |= dict.fromkeys(names, value)
    return labels


def node_addresses(machine: Machine, node: Object) -> list[Object]:
    """Returns ``status.addresses`` in the cloud's order.

    The kubelet's ``--node-ip`` is the first of its type, and its Hostname is kept if the cloud reports none.

    Raises: CloudError if ``--node-ip`` is not one of the instance's addresses.
    """
    addresses = list(machine.addresses)
    if not any(address.type == "Hostname" for address in addresses):
        addresses += [
            Address("Hostname", entry["address"])
            for entry in (node.get("status") or {}).get("addresses") or ()
            if entry.get("type") == "Hostname"
        ]
    for provided_ip in reversed([text for text in _provided_node_ip(node).split(",") if text]):
        match = next((address for address in addresses if address.address == provided_ip), None)
        if match is None:
            raise CloudError(f"failed to get node address from cloud provider that matches ip: {provided_ip}")
        addresses.remove(match)
        addresses.insert(0, match)
    return [{"type": address.type, "address": address.address} for address in dict.fromkeys(addresses)]


def _provided_node_ip(node: Object) -> str:
    return str(meta.annotations_of(node).get(PROVIDED_IP) or "")


def taints_of(node: Object) -> list[Object]:
    return (node.get("spec") or {}).get("taints") or []


class NodeController:
    """Reconciles each Node, by name, with its cloud instance."""

    def __init__(self, context: CloudContext, instances: Instances) -> None:
        self._client = context.client
        self._provider_name = context.cloud.name
        self._cloud_instances = instances
        self._recorder = context.recorder
        self._period_seconds = context.options.node_status_update_frequency
        self._node_informer = context.informers.informer(NODES)
        self._controller: Controller[str] = Controller(
            "cloud-node-controller",
            self.reconcile,
            workers=context.options.concurrent_node_syncs,
            clock=context.clock,
        )
        self._node_informer.add_handler(
            on_add=lambda node: self._controller.enqueue(meta.name_of(node)),
            on_update=self._on_node_update,
        )

    def _on_node_update(self, old: Object, new: Object) -> None:
        if _is_uninitialized(new) or _provided_node_ip(old) != _provided_node_ip(new):
            self._controller.enqueue(meta.name_of(new))

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        node = self._node_informer.lister.get(name)
        if node is None or has_foreign_provider_id(node, self._provider_name):
            return None
        try:
            machine = await self._cloud_instances.instance_metadata(node)
            addresses = node_addresses(machine, node)
        except NoSuchMachine as error:
            # The lifecycle controller handles initialized nodes whose instance is gone.
            log.info("node %s: %s", name, error)
            return self._period_seconds if not _is_uninitialized(node) else 5.0
        except CloudError as error:
            log.warning("node %s: %s", name, error)
            return error.retry_after or (self._period_seconds if not _is_uninitialized(node) else 5.0)
        try:
            await self._update_node(node, machine, addresses)
        except StatusError as error:
            if not is_not_found(error):
                raise
        return self._period_seconds

    async def _update_node(self, node: Object, machine: Machine, addresses: list[Object]) -> None:
        name, is_new = meta.name_of(node), _is_uninitialized(node)
        if addresses != ((node.get("status") or {}).get("addresses") or []):
            # Replace the list, because a merge would keep stale addresses. The UID rejects a recreated Node.
            change = [
                {"op": "add", "path": "/status/addresses", "value": addresses},
                {"op": "add", "path": "/metadata/uid", "value": meta.uid_of(node)},
            ]
            await self._client.patch(
                NODES, name, change, patch_type="application/json-patch+json", subresource="status"
            )
        current_labels = meta.labels_of(node)
        labels = {
            key: value for key, value in instance_labels(machine).items() if current_labels.get(key) != value
        }
        if not labels and not is_new and (node.get("spec") or {}).get("providerID"):
            return
        patch: Object = {"metadata": {"labels": labels}}
        if is_new or not (node.get("spec") or {}).get("providerID"):
            # This replaces all taints, so guard against concurrent changes.
            current_node = await identity.reread(self._client, NODES, node)
            patch["metadata"]["resourceVersion"] = meta.resource_version_of(current_node)
            taints = [taint for taint in taints_of(current_node) if taint.get("key") != UNINITIALIZED]
            patch["spec"] = {"taints": taints}
            if not (current_node.get("spec") or {}).get("providerID"):
                patch["spec"]["providerID"] = machine.provider_id
        await self._client.patch(NODES, name, identity.patch_for(node, patch))
        if is_new:
            log.info("node %s is %s", name, machine.provider_id)
            self._recorder.event(node, "Normal", "Synced", "Node synced successfully")


def _is_uninitialized(node: Object) -> bool:
    return any(taint.get("key") == UNINITIALIZED for taint in taints_of(node))
