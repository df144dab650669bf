"""A simulated EC2 whose instances are real local machines, at the addresses that it assigns."""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.pulumi.aws import cluster as component
from tests.cloud import leftovers
from tests.component.cloud_controller_manager.aws_world import ENVIRONMENT, REGION
from tests.component.kubeforge.cloud import conftest
from tests.component.kubeforge.cloud.aws_cloud import AwsCloud
from tests.component.kubeforge.cloud.aws_engine import Inputs, Made
from tests.component.kubeforge.cloud.plugin import Properties
from tests.e2e import cloud_network


@contextlib.contextmanager
def open_region(directory: Path, patch: pytest.MonkeyPatch) -> Iterator[cloud_network.Region]:
    with cloud_network.fenced_network(directory), contextlib.ExitStack() as stack:
        server = conftest.start(directory, host=cloud_network.NETWORK.gateway)
        stack.callback(server.stop)
        cloud_network.serve_to_machines(cloud_network.METADATA, 80, server.port)
        for name, value in {**ENVIRONMENT, "AWS_REGION": REGION, "AWS_ENDPOINT_URL": server.url}.items():
            patch.setenv(name, value)
        world = Machines(server.client)
        yield cloud_network.Region(
            provider="aws",
            settings={"region": REGION, "registries": [f"123456789012.dkr.ecr.{REGION}.amazonaws.com"]},
            ssh_user=component.SSH_USER,
            zone=f"{REGION}a",
            provider_id=rf"aws:///{REGION}a/i-[0-9a-f]+",
            engine=stack.enter_context(conftest.engine("aws", world, patch, programs=os.environ["PATH"])),
            delete_vm=world.delete_vm,
            backends=lambda: set(world.service_targets()),
            connect=world.connect,
            leftovers=lambda: leftovers.aws_leftovers(
                cloud_network.CLUSTER, world.ec2, world.elbv2, world.iam
            ),
        )


class Machines(AwsCloud):
    """Creates the stack's resources in the simulation, and its machines on this computer."""

    def __init__(self, client: Callable[[str], Any]) -> None:
        super().__init__(client)
        self._targets: dict[str, str] = {}

    def delete_vm(self, address: str) -> None:
        instances = [
            item for entry in self.ec2.describe_instances()["Reservations"] for item in entry["Instances"]
        ]
        self._delete_Instance(
            next(item["InstanceId"] for item in instances if item.get("PrivateIpAddress") == address)
        )

    def service_targets(self) -> dict[str, int]:
        """The addresses and ports of the targets that the cloud controller manager has registered."""
        return {
            self._private_address(entry["Target"]["Id"]): entry["Target"]["Port"]
            for group in self.elbv2.describe_target_groups()["TargetGroups"]
            if group["TargetGroupName"].startswith("k8s-")
            for entry in self.elbv2.describe_target_health(TargetGroupArn=group["TargetGroupArn"])[
                "TargetHealthDescriptions"
            ]
            if entry["TargetHealth"]["State"] != "draining"
        }

    def connect(self, backend: str) -> str:
        cloud_network.balance(cloud_network.SERVICE, 80, backend, self.service_targets()[backend])
        return cloud_network.SERVICE

    def _make_Instance(self, name: str, inputs: Inputs) -> Made:
        key, user_data = inputs["keyName"], inputs.get("userData") or "{}"
        public, trusted = inputs["associatePublicIpAddress"], "iamInstanceProfile" in inputs
        identity, outputs = super()._make_Instance(name, inputs)
        address = outputs["privateIp"]
        key_pairs = self.ec2.describe_key_pairs(KeyNames=[key], IncludePublicKey=True)
        files = {
            file["path"]: (0o644, file["content"].encode())
            for file in yaml.safe_load(user_data).get("write_files", ())
        }
        if trusted:
            # Its credentials come by the metadata service, as they do there.
            files |= cloud_network.controller_environment("AWS_ENDPOINT_URL", os.environ["AWS_ENDPOINT_URL"])
        if public:
            outputs["publicIp"] = str(cloud_network.OUTSIDE[int(address.rpartition(".")[2])])
        cloud_network.start_instance(
            # EC2 names machines by their addresses; nothing may lean on a host name that is the node's.
            f"ip-{address.replace('.', '-')}",
            address,
            user=component.SSH_USER,
            key=key_pairs["KeyPairs"][0]["PublicKey"],
            public_address=outputs["publicIp"] if public else "",
            files=files,
        )
        return identity, outputs

    def _read_Instance(self, identity: str, previous: Properties) -> Properties | None:
        current = super()._read_Instance(identity, previous)
        return current and {**current, "publicIp": previous["publicIp"]}

    def _delete_Instance(self, identity: str) -> None:
        address = self._private_address(identity)
        super()._delete_Instance(identity)
        cloud_network.remove_instance(address)

    def _private_address(self, identity: str) -> str:
        instance = self.ec2.describe_instances(InstanceIds=[identity])["Reservations"][0]["Instances"][0]
        return str(instance.get("PrivateIpAddress", ""))

    def _make_LoadBalancer(self, name: str, inputs: Inputs) -> Made:
        identity, outputs = super()._make_LoadBalancer(name, inputs)
        return identity, {**outputs, "dnsName": cloud_network.API}

    def _make_TargetGroupAttachment(self, name: str, inputs: Inputs) -> Made:
        """The oldest target gets the traffic, because it is known to work."""
        target, port = inputs["targetId"], int(inputs["port"])
        self._targets[target] = self._private_address(target)
        self._update_load_balancer_rules(port)
        return super()._make_TargetGroupAttachment(name, inputs)

    def _delete_TargetGroupAttachment(self, identity: str) -> None:
        super()._delete_TargetGroupAttachment(identity)
        _, target, port = identity.split(" ")
        del self._targets[target]
        self._update_load_balancer_rules(int(port))

    def _update_load_balancer_rules(self, port: int) -> None:
        for address in list(self._targets.values())[:1]:
            cloud_network.balance(cloud_network.API, port, address, port)
