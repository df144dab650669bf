"""Opens a simulated account of each cloud, and reads its content in a form that can be compared.

The normalized form has names instead of the IDs and addresses that the cloud chose, and numbers the
machines of each pool from 1. Everything else has to be equal.
"""

import contextlib
import json
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge.config import cloud as cloud_config
from kubeforge.pulumi.azure import power
from tests.component.cloud_controller_manager.aws_world import ENVIRONMENT, REGION, ZONES, AwsServer
from tests.component.kubeforge.cloud import azure_account, conftest, gcp_account, plugin
from tests.component.kubeforge.cloud.aws_cloud import AwsCloud
from tests.convergence.cloud import aws_content, examples

#: The resources, and the names of their IDs and addresses.
type Content = tuple[list[Any], dict[str, str]]
#: Values that the cloud or the provider generates, and the private addresses of machines.
_GENERATED = re.compile(
    r'"(etag|fingerprint|labelFingerprint|uniqueId|principalId|clientId|roleAssignmentName)": "[^"]*"'
    r'|(?<=kubeforge_prod_)\d{8}|(?<=roleAssignments/)[-0-9a-f]{36}|"name": "[-0-9a-f]{36}"'
    r'|"id": "\d{19}"|"10\.8[01]\.\d+\.\d+"'
)


class Account(msgspec.Struct, frozen=True):
    """An account with an existing network and a DNS zone, and the provider plugin that changes it."""

    provider: plugin.Plugin
    site: examples.Site
    read: Callable[[], Content]

    def normalized(self, outputs: cloud_config.CloudOutputs | None = None) -> list[str]:
        """Return one line for each resource."""
        resources, names = self.read()
        text = _replace_words(json.dumps(resources), names)
        text = _replace_words(text, _machine_names(outputs) if outputs else {})
        return sorted(_GENERATED.sub("*", json.dumps(_sorted(item))) for item in json.loads(text))


def _replace_words(text: str, replacements: Mapping[str, str]) -> str:
    if not replacements:
        return text
    words = "|".join(map(re.escape, sorted(replacements, key=len, reverse=True)))
    return re.sub(rf"(?<![a-z0-9.])({words})(?![a-z0-9])", lambda match: replacements[match[0]], text)


def _machine_names(outputs: cloud_config.CloudOutputs) -> dict[str, str]:
    """A new machine gets the first free number, which depends on the machines before it."""
    groups: dict[str, list[str]] = {}
    for machine in sorted(outputs.machines, key=lambda machine: (machine.zone, machine.name)):
        groups.setdefault(machine.name.rstrip("0123456789"), []).append(machine.name)
    return {
        name: f"{prefix}{number}"
        for prefix, names in groups.items()
        for number, name in enumerate(names, start=1)
        if name != prefix
    }


def _sorted(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _sorted(item) for key, item in sorted(value.items()) if item not in (None, {}, [])}
    return sorted(map(_sorted, value), key=json.dumps) if isinstance(value, list) else value


@contextlib.contextmanager
def open_aws(server: AwsServer, patch: pytest.MonkeyPatch) -> Iterator[Account]:
    for name, value in {**ENVIRONMENT, "AWS_REGION": REGION}.items():
        patch.setenv(name, value)
    world = AwsCloud(server.client)
    ec2 = world.ec2
    vpc = ec2.create_vpc(CidrBlock="10.80.0.0/16")["Vpc"]["VpcId"]
    gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
    ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
    subnets = [
        ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.80.{number}.0/24", AvailabilityZone=zone)["Subnet"][
            "SubnetId"
        ]
        for number, zone in enumerate(ZONES * 2)
    ]
    zone = world.route53.create_hosted_zone(Name="example.org", CallerReference="1")["HostedZone"]["Id"]
    site = examples.Site(
        network=vpc,
        private=tuple(subnets[:3]),
        public=tuple(subnets[3:]),
        security_group=ec2.create_security_group(GroupName="office", Description="-", VpcId=vpc)["GroupId"],
        dns_zone=zone.rpartition("/")[2],
    )
    with conftest.engine("aws", world, patch) as provider:
        yield Account(provider, site, lambda: aws_content.read(world, site.dns_zone))


@contextlib.contextmanager
def open_gcp(directory: Path, patch: pytest.MonkeyPatch) -> Iterator[Account]:
    patch.setenv("GOOGLE_OAUTH_ACCESS_TOKEN", "testing")
    with gcp_account.empty_project(directory) as project, conftest.engine("gcp", project, patch) as provider:
        project.add_network()

        def read() -> Content:
            names = {
                access["natIP"]: f"address of {instance['name']}"
                for instance in project.world.resources_of("instances")
                for access in instance["networkInterfaces"][0]["accessConfigs"]
            }
            names |= {
                address["address"]: f"address of {address['name']}"
                for address in project.world.resources_of("addresses")
            }
            return [*project.world.resources.values(), *_with_ids(project.other_resources)], names

        yield Account(provider, examples.VALUES["gcp"].site, read)


@contextlib.contextmanager
def open_azure(directory: Path, patch: pytest.MonkeyPatch) -> Iterator[Account]:
    patch.setenv("ARM_CLIENT_ID", "testing")
    with (
        azure_account.empty_subscription(directory) as subscription,
        conftest.engine("azure-native", subscription, patch) as provider,
    ):
        world = subscription.world
        patch.setattr(power, "MANAGER", world.url)
        patch.setenv("SSL_CERT_FILE", world.environment["REQUESTS_CA_BUNDLE"])
        subscription.add_network()

        def read() -> Content:
            names = {
                address["properties"]["ipAddress"]: f"address of {address['name']}"
                for address in world.resources_of("publicIPAddresses")
            }
            # The API's address keeps the zones that it was created in.
            resources = [
                {**resource, "zones": None} if identity.endswith("/publicipaddresses/api") else resource
                for identity, resource in world.resources.items()
            ]
            return [*resources, *_with_ids(subscription.other_resources)], names

        yield Account(provider, examples.VALUES["azure"].site, read)


def _with_ids(resources: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    return [{"id": identity, **properties} for identity, properties in resources.items()]
