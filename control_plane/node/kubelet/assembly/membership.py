"""Builds the components that maintain the Node object, its Lease and its certificates."""

import msgspec

from control_plane.api import meta, node_addresses, v1
from control_plane.node.kubelet.assembly.base import ApiServer, Base
from control_plane.node.kubelet.assembly.node import Node
from control_plane.node.kubelet.certificates.rotation import Identity, Rotation, node_serving_identity
from control_plane.node.kubelet.node.lease import LeaseController
from control_plane.node.kubelet.node.status_updater import NodeStatusUpdater
from control_plane.node.kubelet.server.listener import Listener
from control_plane.node.kubelet.volumes.csi.plugin import CsiPlugin


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """The components that exist only when the kubelet has an API server."""

    api: ApiServer
    csi: CsiPlugin
    keeper: NodeStatusUpdater
    lease: LeaseController
    certificates: Rotation


def build_node_registration(
    base: Base, api: ApiServer, csi: CsiPlugin, node: Node, listener: Listener
) -> Membership:
    options, config, clock = base.host.options, base.host.options.config, base.host.clock

    def on_registered(node_object: v1.Node) -> None:
        base.mirrors.set_node_uid(meta.uid_of(node_object))
        csi.on_node_registered(node_object)
        base.workers.wake_all()

    status_updater = NodeStatusUpdater(
        api.client,
        clock,
        name=options.node_name,
        compute=node.facts.status_input_with_images,
        labels=options.node_labels,
        taints=options.taints,
        register=config.register_node,
        update_seconds=config.node_status_update_frequency,
        report_seconds=config.node_status_report_frequency,
        provided_ips=options.node_ips
        if options.external_cloud and options.node_ips == base.host.addresses
        else (),
        changed=base.node_changed,
        on_registered=on_registered,
        record=base.report.node,
    )

    def wake_if_pod_cidrs_changed(old: v1.Node, new: v1.Node) -> None:
        if node_addresses.routed_pod_cidrs(old) != node_addresses.routed_pod_cidrs(new):
            base.workers.wake_all()

    def serving_identity() -> Identity | None:
        if not status_updater.registered:
            return None
        if options.external_cloud and not options.node_ips:
            return node_serving_identity(base.cached_node())
        # The CSR approver accepts only the addresses that the installer knows, not those a cloud adds.
        return (options.node_name,), base.host.addresses

    api.informers.node.add_handler(
        on_add=status_updater.on_add, on_update=status_updater.on_update, on_delete=status_updater.on_delete
    )
    # The garbage collector would delete each mirror pod that names a deleted Node as its owner.
    api.informers.node.add_handler(on_delete=lambda _: base.mirrors.set_node_uid(""))
    api.informers.node.add_handler(
        on_add=lambda _: base.workers.wake_all(), on_update=wake_if_pod_cidrs_changed
    )
    return Membership(
        api=api,
        csi=csi,
        keeper=status_updater,
        lease=LeaseController(
            api.client,
            clock,
            options.node_name,
            config.node_lease_duration_seconds,
            lambda: status_updater.uid,
            lambda: status_updater.is_node_deleted,
        ),
        certificates=Rotation(
            api.client,
            clock,
            node_name=options.node_name,
            directory=options.cert_dir,
            kubeconfig=options.kubeconfig,
            bootstrap_kubeconfig=options.bootstrap_kubeconfig,
            rotate_client=config.rotate_certificates,
            request_serving=config.server_tls_bootstrap and not config.tls_cert_file,
            identity=serving_identity,
            on_serving=listener.use_certificate,
        ),
    )
