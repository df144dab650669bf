"""A cluster in a real cloud, for whoever has an account: up, a LoadBalancer Service, nothing to do, down, and
nothing is left.

    CLOUD=aws CLOUD_REGION=eu-central-1 pytest tests/cloud
    CLOUD=gcp CLOUD_REGION=europe-west3 CLOUD_ACCOUNT=<project> pytest tests/cloud
    CLOUD=azure CLOUD_REGION=swedencentral CLOUD_ACCOUNT=<subscription> pytest tests/cloud

It costs money while it runs. The state stays in `.cache/test-cloud/<cloud>`, so that a run that was cut off
can be taken down: `kubeforge down -i .cache/test-cloud/<cloud>/cluster.yml`.
"""

import json
import os
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from tests.cloud import leftovers
from tests.e2e import cluster as e2e

CLOUD = os.environ.get("CLOUD", "")
REGIONS = {"aws": "eu-central-1", "gcp": "europe-west3", "azure": "swedencentral"}
ACCOUNT = {"gcp": "project", "azure": "subscription"}
NAME = "kubeforge-test"
FOLDER = e2e.REPOSITORY / ".cache" / "test-cloud" / CLOUD
INVENTORY = FOLDER / "cluster.yml"

pytestmark = pytest.mark.skipif(CLOUD not in REGIONS, reason="CLOUD names no cloud: aws, gcp or azure")


def kubeforge(verb: str, *options: str, expect: int | None = 0) -> str:
    command = (*e2e.kubeforge_command(), verb, "-i", INVENTORY, *options)
    return e2e.run(*command, seconds=3600, expect=expect, environment={"COLUMNS": "200"}).stdout


def kubectl(*arguments: str, text: str | None = None) -> str:
    config = FOLDER / ".kubeforge" / NAME / "admin.conf"
    return e2e.run(e2e.kubectl_path(), f"--kubeconfig={config}", *arguments, seconds=600, text=text).stdout


def leftover_resources() -> list[str]:
    if CLOUD == "aws":
        import boto3

        region = os.environ.get("CLOUD_REGION") or REGIONS[CLOUD]
        clients = [boto3.client(name, region_name=region) for name in ("ec2", "elbv2", "iam")]
        return leftovers.aws_leftovers(NAME, *clients)
    if CLOUD == "gcp":
        return leftovers.gcp_leftovers(NAME, os.environ["CLOUD_ACCOUNT"])
    return leftovers.azure_leftovers(NAME)


@pytest.fixture(scope="module")
def running() -> Iterator[str]:
    """The output of the first `up`. The cluster is always deleted afterwards."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    cloud: dict[str, Any] = {
        "region": os.environ.get("CLOUD_REGION") or REGIONS[CLOUD],
        "control_plane": {"count": 1},
        "pools": [{"name": "work", "count": 2}],
    }
    if key := ACCOUNT.get(CLOUD):
        cloud[key] = os.environ["CLOUD_ACCOUNT"]
    settings = {"name": NAME, "provider": CLOUD, "cloud": cloud}
    INVENTORY.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}}}))
    try:
        yield kubeforge("up", "--plain")
    finally:
        kubeforge("down", "--yes")


def test_load_balancer_service_is_reachable_through_cloud_load_balancer(running: str) -> None:
    objects = [e2e.web_deployment("web", 2), e2e.service("web", type="LoadBalancer")]
    kubectl("apply", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    kubectl("rollout", "status", "deployment/web", "--timeout=300s")

    def address() -> str:
        status = json.loads(kubectl("get", "service", "web", "-o", "json"))["status"]["loadBalancer"]
        ingress = status.get("ingress", [{}])[0]
        return str(ingress.get("hostname") or ingress.get("ip") or "")

    def fetch_page() -> str:
        try:
            with urllib.request.urlopen(f"http://{host}/", timeout=5) as response:
                return str(response.read().decode())
        except OSError:
            return ""

    host = e2e.eventually(address, seconds=600, what="an address of the load balancer")
    assert "web" in e2e.eventually(fetch_page, seconds=600, what=f"an answer from {host}")
    kubectl("delete", "service/web", "deployment/web", "--wait", "--timeout=600s")


def test_nodes_have_zone_and_provider_id(running: str) -> None:
    for node in json.loads(kubectl("get", "nodes", "-o", "json"))["items"]:
        assert node["spec"]["providerID"]
        assert node["metadata"]["labels"]["topology.kubernetes.io/zone"]
        taints = {taint["key"] for taint in node["spec"].get("taints", ())}
        assert "node.cloudprovider.kubernetes.io/uninitialized" not in taints


def test_plan_command_after_up_reports_nothing_to_do(running: str) -> None:
    assert "Nothing to do" in kubeforge("plan")


def test_down_leaves_no_cloud_resources(running: str) -> None:
    kubeforge("down", "--yes")
    assert leftover_resources() == []
