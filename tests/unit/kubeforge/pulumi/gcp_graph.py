"""Runs the Google Cloud component on a mock engine."""

from collections.abc import Mapping
from typing import Any

import kubeforge.pulumi
from kubeforge.config import cloud
from tests.unit.kubeforge.pulumi import graph

REGION = "europe-west3"
KEY = "ssh-ed25519 AAAA"


class Engine:
    """Identifiers are `id:<name>`, so that wiring is readable."""

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
        outputs: dict[str, Any] = {
            "selfLink": f"link:{name}",
            "project": inputs.get("project", "example"),
            "name": inputs.get("name", name),
        }
        if kind.endswith(":Instance"):
            interface = dict(inputs["networkInterfaces"][0])
            interface["networkIp"] = f"private:{name}"
            interface["accessConfigs"] = [
                {"natIp": config.get("natIp", f"public:{name}")} for config in interface["accessConfigs"]
            ]
            outputs["networkInterfaces"] = [interface]
        elif kind.endswith(":Address"):
            outputs["address"] = f"public:{name}"
        elif kind.endswith(":Account"):
            outputs["email"] = f"{name}@example"
            outputs["uniqueId"] = "123456789012345678901"
            outputs["name"] = f"projects/{inputs.get('project', 'example')}/serviceAccounts/{name}@example"
        elif kind.endswith(":IAMCustomRole"):
            outputs["name"] = f"roles/{name}"
        return f"id:{name}", outputs

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        assert token == "gcp:compute/getImage:getImage"
        assert arguments["project"] == "debian-cloud"
        return {"selfLink": f"image:{arguments['family']}"}


def build_graph(name: str = "prod", **settings: Any) -> graph.Graph:
    cloud_settings = cloud.CloudSettings(region=REGION, **settings)
    return graph.build(Engine(), lambda: kubeforge.pulumi.GcpCluster(name, cloud_settings, KEY))
