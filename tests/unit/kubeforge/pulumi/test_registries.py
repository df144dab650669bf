"""`cloud.registries` lets nodes, and only nodes, pull from the listed registries."""

import json

import msgspec
import pytest

from kubeforge.config import cloud, cloud_layout, providers, registries, schema
from kubeforge.converge import clouds
from tests.unit.kubeforge.pulumi import aws_graph, azure_graph, gcp_graph

ECR = "123456789012.dkr.ecr.eu-west-1.amazonaws.com"
ARTIFACTS = "europe-docker.pkg.dev/images-1/shop"
ACR = "/subscriptions/99/resourceGroups/hub/providers/Microsoft.ContainerRegistry/registries/Shop"
NODES = {"prod-cp1", "prod-cp2", "prod-cp3", "prod-default-1", "prod-default-2"}


@pytest.mark.parametrize(
    ("provider", "registry", "prefix"),
    [("aws", ECR, ECR), ("gcp", ARTIFACTS, f"{ARTIFACTS}/"), ("azure", ACR, "shop.azurecr.io")],
)
def test_registry_name_gives_its_images_and_others_are_rejected(
    provider: str, registry: str, prefix: str
) -> None:
    assert providers.CLOUDS[provider].registry.image_prefix(registry) == prefix
    with pytest.raises(ValueError, match="write it like"):
        providers.CLOUDS[provider].registry.parse("docker.io")


def test_aws_nodes_may_pull_from_the_listed_registry() -> None:
    graph = aws_graph.build_graph(registries=(ECR,))
    instances = graph.resources_of_kind("Instance")
    assert {name for name, inputs in instances.items() if "iamInstanceProfile" in inputs} == NODES
    for role in ("control-plane", "workers"):
        policy = json.loads(graph.resources_of_kind("RolePolicy")[f"prod-{role}-registries"]["policy"])
        assert policy["Statement"][1]["Resource"] == ["arn:*:ecr:eu-west-1:123456789012:repository/*"]
        assert "ecr:BatchImportUpstreamImage" in policy["Statement"][1]["Action"]


def test_gcp_nodes_may_pull_from_the_listed_repository() -> None:
    graph = gcp_graph.build_graph(registries=(ARTIFACTS,))
    instances = graph.resources_of_kind("Instance").items()
    accounts = {name: inputs["serviceAccount"] for name, inputs in instances if "serviceAccount" in inputs}
    assert set(accounts) == NODES
    assert all(account["scopes"][-1].endswith("/devstorage.read_only") for account in accounts.values())
    grants = graph.resources_of_kind("RepositoryIamMember").values()
    assert {grant["member"] for grant in grants} == {
        f"serviceAccount:{a['email']}" for a in accounts.values()
    }
    assert [(grant["project"], grant["repository"]) for grant in grants] == [("images-1", "shop")] * 2


def test_azure_nodes_may_pull_from_the_listed_registry() -> None:
    graph = azure_graph.build_graph(registries=(ACR,))
    machines = graph.resources_of_kind("VirtualMachine")
    assert {name for name, inputs in machines.items() if "identity" in inputs} == NODES
    assert machines["prod-cp1"]["identity"] != machines["prod-default-1"]["identity"]
    grants = [
        name for name, grant in graph.resources_of_kind("RoleAssignment").items() if grant["scope"] == ACR
    ]
    assert sorted(grants) == [
        f"prod-{group}-{verb}-shop" for group in ("control-plane", "workers") for verb in ("pulls", "reads")
    ]


def test_azure_workers_give_up_their_identity_with_the_last_registry() -> None:
    machines = azure_graph.build_graph().resources_of_kind("VirtualMachine")
    assert machines["prod-default-1"]["identity"] == {"type": "None"}


@pytest.mark.parametrize(
    ("hosts", "patterns"),
    [((), ["shop-*.azurecr.io"]), (("*",), []), (("*", "shop-e7g.azurecr.io"), ["shop-e7g.azurecr.io"])],
)
def test_hashed_azure_host_gets_a_token_unless_a_mirror_would(
    hosts: tuple[str, ...], patterns: list[str]
) -> None:
    settings = schema.ClusterSettings(
        provider="azure",
        cloud=cloud.CloudSettings(registries=(ACR,)),
        registries=dict.fromkeys(hosts, registries.RegistrySettings()),
    )
    assert clouds.credential_providers(settings)[0]["matchImages"] == ["shop.azurecr.io", *patterns]


@pytest.mark.parametrize(("provider", "registry"), [("aws", ECR), ("gcp", ARTIFACTS), ("azure", ACR)])
def test_first_registry_replaces_nodes_only_where_it_would_stop_them_all(
    provider: str, registry: str
) -> None:
    settings = cloud.CloudSettings(region="r", zones=("a",))
    existing = [
        msgspec.convert({**machine.to_machine_fields, "address": "", "zone": "a"}, cloud.CloudMachine)
        for machine in cloud_layout.plan_machines(provider, settings)
    ]
    changed = msgspec.structs.replace(settings, registries=(registry,))
    replaced = {machine.name for machine in cloud_layout.nodes_to_remove(provider, changed, existing)}
    replaced |= set(cloud_layout.control_plane_replacements(provider, changed, existing))
    assert {f"prod-{name}" for name in replaced} == (NODES if provider == "gcp" else set())
