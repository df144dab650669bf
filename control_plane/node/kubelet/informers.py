"""Watches the node's pods, its Node, and all Services, RuntimeClasses and CSIDrivers.

Source: kubernetes pkg/kubelet/config/apiserver.go, pkg/kubelet/kubelet.go (NewMainKubelet).
"""

from typing import Any

import msgspec

from control_plane.api import resources, v1
from control_plane.client import informer, paused_namespaces, rest


class Informers(msgspec.Struct, frozen=True):
    """The informers that run for the kubelet's whole lifetime."""

    pods: informer.Informer[v1.Pod]
    node: informer.Informer[v1.Node]
    services: informer.Informer[v1.Service]
    runtime_classes: informer.Informer
    csi_drivers: informer.Informer

    @property
    def all(self) -> tuple[informer.Informer[Any], ...]:
        return self.pods, self.node, self.services, self.runtime_classes, self.csi_drivers


def build_informers(client: rest.Client, node_name: str) -> Informers:
    paused_namespaces.stand_ins["pods"] = paused_namespaces.started_pod
    return Informers(
        pods=informer.Informer(client, resources.PODS, field_selector=f"spec.nodeName={node_name}"),
        node=informer.Informer(client, resources.NODES, field_selector=f"metadata.name={node_name}"),
        services=informer.Informer(client, resources.SERVICES),
        runtime_classes=informer.Informer(client, resources.RUNTIME_CLASSES),
        csi_drivers=informer.Informer(client, resources.CSI_DRIVERS),
    )
