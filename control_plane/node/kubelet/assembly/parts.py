"""Builds a complete kubelet without starting it."""

import asyncio

import msgspec

from control_plane.client import rest
from control_plane.node.kubelet.assembly import base, membership, node, plugins, pods, server, storage
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.assembly.membership import Membership
from control_plane.node.kubelet.assembly.node import Node
from control_plane.node.kubelet.assembly.plugins import Plugins
from control_plane.node.kubelet.assembly.pods import Pods
from control_plane.node.kubelet.assembly.storage import Storage
from control_plane.node.kubelet.server.listener import Listener


class Parts(msgspec.Struct, frozen=True, kw_only=True):
    """All components of a kubelet. ``membership`` is None in standalone mode."""

    base: Base
    plugins: Plugins
    storage: Storage
    node: Node
    pods: Pods
    listener: Listener
    membership: Membership | None


def build_kubelet(host: base.Host, client: rest.Client | None, group: asyncio.TaskGroup) -> Parts:
    """Builds all components. ``client`` is None in standalone mode, and ``group`` owns the tasks.

    Raises: UsageError.
    """
    base_deps = base.build_base_dependencies(host, client, group)
    device_plugins = plugins.build_device_managers(base_deps)
    storage_managers = storage.build_storage_managers(base_deps, device_plugins)
    machine = node.build_node_managers(base_deps, device_plugins, storage_managers)
    pod_managers = pods.build_pod_managers(base_deps, device_plugins, storage_managers, machine)
    listener = server.build_listener(base_deps, storage_managers, pod_managers)
    node_registration = None
    if base_deps.api is not None and storage_managers.csi is not None:
        node_registration = membership.build_node_registration(
            base_deps, base_deps.api, storage_managers.csi, machine, listener
        )
    return Parts(
        base=base_deps,
        plugins=device_plugins,
        storage=storage_managers,
        node=machine,
        pods=pod_managers,
        listener=listener,
        membership=node_registration,
    )
