"""Runs the AWS component on a mock engine."""

from collections.abc import Mapping
from typing import Any

import kubeforge.pulumi
from kubeforge.config import cloud
from kubeforge.pulumi.aws import cluster
from tests.unit.kubeforge.pulumi import graph

REGION = "eu-central-1"
KEY = "ssh-ed25519 AAAA"


class Engine:
    """Identifiers are `id:<name>`, so that wiring is readable."""

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
        outputs: dict[str, Any] = {"arn": f"arn:{name}", "name": name}
        if kind.endswith(":Instance"):
            public = inputs.get("associatePublicIpAddress")
            outputs |= {"privateIp": f"private:{name}", "publicIp": f"public:{name}" if public else ""}
        elif kind.endswith(":Eip"):
            outputs["publicIp"] = f"public:{name}"
        elif kind.endswith(":LoadBalancer"):
            outputs["dnsName"] = f"{name}.example"
        return f"id:{name}", outputs

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        assert token == "aws:ec2/getAmi:getAmi"
        assert arguments["owners"] == [cluster.DEBIAN_OWNER]
        return {"id": arguments["filters"][0]["values"][0]}


def build_graph(**settings: Any) -> graph.Graph:
    cloud_settings = cloud.CloudSettings(region=REGION, **settings)
    return graph.build(Engine(), lambda: kubeforge.pulumi.AwsCluster("prod", cloud_settings, KEY))
