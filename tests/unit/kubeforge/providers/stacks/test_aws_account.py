"""Account checks before anything is created, and the lookup of partially created resources."""

import types
from collections.abc import Callable, Mapping
from typing import Any

import grpc
import pytest

from kubeforge.config import cloud, cloud_layout
from kubeforge.providers.stacks import error_hints
from kubeforge.pulumi.aws import account as aws_account
from tests.unit.kubeforge.pulumi import graph

REGION = "us-west-1"
SETTINGS = cloud.CloudSettings(region=REGION)
VPC = "aws:ec2/vpc:Vpc"


class FakeRpcError(grpc.RpcError):  # type: ignore[misc]
    """The error that a provider returns when a function fails."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.UNKNOWN

    def details(self) -> str:
        return str(self)


class Account:
    """Responds to provider functions by name, and raises the errors among the responses."""

    def __init__(self, **responses: Any) -> None:
        self._responses = responses

    def create(self, kind: str, name: str, inputs: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
        raise AssertionError(f"{kind} {name} was made")

    def invoke(self, token: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
        response = self._responses[token.rpartition(":")[2]]
        if isinstance(response, FakeRpcError):
            raise response
        return dict(response(arguments) if callable(response) else response)


def run_in_pulumi_program(account: Account, function: Callable[[], Any]) -> Any:
    """The result of a function that is called inside the engine's program."""
    return graph.build(account, lambda: types.SimpleNamespace(outputs=function())).outputs


def instance_type_offerings(*pairs: tuple[str, str]) -> dict[str, Any]:
    return {"instanceTypes": [size for size, _ in pairs], "locations": [zone for _, zone in pairs]}


def test_aws_zones_are_those_offering_every_instance_type() -> None:
    machines = cloud_layout.plan_machines("aws", SETTINGS)
    sizes = {machine.size for machine in machines}
    all_offerings = [(size, f"{REGION}{letter}") for size in sizes for letter in "bcdef"]
    account = Account(
        getAvailabilityZones={"names": [f"{REGION}{letter}" for letter in "fdcb"]},
        getInstanceTypeOfferings=instance_type_offerings(
            *(offering for offering in all_offerings if offering != ("t3.micro", f"{REGION}c"))
        ),
    )
    zone_names = run_in_pulumi_program(account, lambda: list(aws_account.select_zones(SETTINGS, machines)))
    assert zone_names == [f"{REGION}{letter}" for letter in "bdf"]


def test_explicit_aws_zones_are_not_looked_up() -> None:
    settings = cloud.CloudSettings(region=REGION, zones=("x", "y"))
    assert run_in_pulumi_program(Account(), lambda: list(aws_account.select_zones(settings, ()))) == [
        "x",
        "y",
    ]


def test_exceeded_aws_vcpu_quota_is_rejected_before_creation() -> None:
    machines = cloud_layout.plan_machines("aws", SETTINGS)
    account = Account(getInstanceType={"defaultVcpus": 2}, getServiceQuota={"value": 5})
    with pytest.raises(ValueError, match="12 vCPUs") as raised:
        run_in_pulumi_program(account, lambda: aws_account.check_quotas(REGION, machines))
    explanation = error_hints.explain_errors(
        [f"python inline source runtime error: {raised.value}\nTraceback ..."]
    )
    assert explanation.line == (
        "the machines have 12 vCPUs, and the account may run 5 on-demand ones in us-west-1 "
        "(quota L-1216C47A of EC2)"
    )
    assert "nothing was created" in explanation.hint


def test_quota_check_is_skipped_without_permission_to_read_quotas() -> None:
    account = Account(getInstanceType={"defaultVcpus": 2}, getServiceQuota=FakeRpcError("AccessDenied"))
    machines = cloud_layout.plan_machines("aws", SETTINGS)
    assert run_in_pulumi_program(account, lambda: aws_account.check_quotas(REGION, machines)) is None


def test_pending_aws_resource_is_found_only_by_stack_tag() -> None:
    stack_tags = {aws_account.MARK: "1", "Name": "prod-vpc"}
    account = Account(getVpcs=lambda arguments: {"ids": ["vpc-1"] if arguments["tags"] == stack_tags else []})
    assert (
        run_in_pulumi_program(account, lambda: aws_account.find_resource_id(VPC, {"tags": stack_tags}))
        == "vpc-1"
    )
    assert (
        run_in_pulumi_program(
            account, lambda: aws_account.find_resource_id(VPC, {"tags": {"Name": "prod-vpc"}})
        )
        == ""
    )
    assert (
        run_in_pulumi_program(
            account, lambda: aws_account.find_resource_id(VPC, {"tags": {**stack_tags, "Name": "x"}})
        )
        == ""
    )


def test_aws_resource_lookup_ignores_not_found_but_raises_other_errors() -> None:
    role = {"name": "prod-control-plane-1"}
    missing = Account(getRole=FakeRpcError("reading IAM Role (x): NoSuchEntity: The role cannot be found"))
    assert (
        run_in_pulumi_program(missing, lambda: aws_account.find_resource_id("aws:iam/role:Role", role)) == ""
    )
    denied = Account(getRole=FakeRpcError("AccessDenied"))
    with pytest.raises(Exception, match="AccessDenied"):
        run_in_pulumi_program(denied, lambda: aws_account.find_resource_id("aws:iam/role:Role", role))


@pytest.mark.parametrize(
    ("message", "hint"),
    [
        (
            "InvalidParameterCombination: The specified instance type is not eligible for Free Tier.",
            "m7i-flex",
        ),
        ("RulesPerSecurityGroupLimitExceeded: The maximum number of rules has been reached.", "L-0EA8095F"),
        ("AccessDenied: User: x is not authorized to perform: iam:CreateServiceLinkedRole", "service-linked"),
        ("PendingVerification: Your account is currently being verified.", "email"),
        ("api error Blocked: This account is currently blocked", "AWS Support"),
        (
            "OperationNotPermitted: This AWS account currently does not support creating load balancers",
            "haproxy",
        ),
        ("deleting IAM Role (x): DeleteConflict: Cannot delete entity, must detach all policies", "policies"),
    ],
)
def test_permanent_aws_errors_have_specific_hints(message: str, hint: str) -> None:
    assert hint in error_hints.explain_errors([message]).hint
