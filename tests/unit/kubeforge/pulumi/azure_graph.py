"""Runs the Azure component on a mock engine."""

from collections.abc import Mapping
from typing import Any

import pulumi

import kubeforge.pulumi
from kubeforge.config import cloud
from kubeforge.pulumi.azure import tables
from tests.unit.kubeforge.pulumi import graph

REGION = "westeurope"
KEY = "ssh-ed25519 AAAA"
GROUP_NAME = tables.resource_group_name("prod", KEY)
GROUP = f"/subscriptions/1234/resourceGroups/{GROUP_NAME}"


class Engine:
    """IDs are `id:<name>` to keep the wiring readable, except for those that get parsed."""

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
        identity = f"id:{name}"
        outputs: dict[str, Any] = {"name": name}
        if kind.endswith(":ResourceGroup"):
            outputs["name"] = inputs["resourceGroupName"]
            identity = f"/subscriptions/1234/resourceGroups/{outputs['name']}"
        elif kind.endswith(":VirtualMachine"):
            # As Azure answers now and then.
            group = GROUP.replace("kubeforge", "KUBEFORGE")
            identity = f"{group}/providers/Microsoft.Compute/virtualMachines/{inputs['vmName']}"
            if "userAssignedIdentities" in inputs.get("identity", {}):
                identities: dict[str, Any] = {
                    identity_id: {} for identity_id in inputs["identity"]["userAssignedIdentities"]
                }
                return identity, {
                    **outputs,
                    "identity": {"type": "UserAssigned", "userAssignedIdentities": identities},
                }
        elif kind.endswith(":PublicIPAddress"):
            outputs["ipAddress"] = f"public:{name}"
        elif kind.endswith(":NetworkInterface"):
            (ip_config,) = inputs["ipConfigurations"]
            configuration = {**ip_config, "privateIPAddress": f"private:{name}"}
            return identity, {**outputs, "ipConfigurations": [configuration]}
        elif kind.endswith(":UserAssignedIdentity"):
            outputs |= {"principalId": "principal", "clientId": "client", "tenantId": "tenant"}
        return identity, outputs

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        raise AssertionError(f"{token} is called")


def build_graph(opts: pulumi.ResourceOptions | None = None, **settings: Any) -> graph.Graph:
    cloud_settings = cloud.CloudSettings(region=REGION, **settings)
    return graph.build(Engine(), lambda: kubeforge.pulumi.AzureCluster("prod", cloud_settings, KEY, opts))
