"""The AWS-specific parts of a stack: program, Pulumi configuration and credential check."""

import configparser
import hashlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi import credentials
lazy from kubeforge.pulumi.aws import account
lazy from kubeforge.pulumi.aws import cluster as component

INSTANCE = "aws:ec2/instance:Instance"
#: The resource type that starts stopped machines.
POWER = "aws:ec2transitgateway/instanceState:InstanceState"
#: Any of these gives credentials without a file.
_CREDENTIAL_VARIABLES = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)


def configuration(settings: cloud.CloudSettings) -> dict[str, str]:
    return {"aws:region": settings.region}


def build(
    cluster: str,
    settings: cloud.CloudSettings,
    ssh_public_key: str,
    machines: Sequence[cloud_layout.PlannedMachine],
    backup_target: str = "",
    rule_names: Mapping[str, str] | None = None,
) -> Any:
    """Create the component. This runs as the Pulumi program."""
    account.check_quotas(settings.region, machines)
    zones = account.select_zones(settings, machines)
    # The SSH key is unique to the cluster, so its hash identifies the stack.
    stack_tags = {account.MARK: hashlib.sha256(ssh_public_key.encode()).hexdigest()[:16]}
    settings = msgspec.structs.replace(settings, zones=zones, tags={**settings.tags, **stack_tags})
    placed_machines = [
        msgspec.structs.replace(machine, zone=machine.zone % len(zones)) for machine in machines
    ]
    return component.AwsCluster(
        cluster,
        settings,
        ssh_public_key,
        machines=placed_machines,
        backup_target=backup_target,
        rule_names=rule_names,
    )


def find(kind: str, inputs: Mapping[str, Any]) -> str:
    """Return the ID of a resource from an interrupted run, if it exists. Runs in the Pulumi program."""
    return account.find_resource_id(kind, inputs)


def check_credentials(environment: Mapping[str, str] = os.environ) -> None:
    """Check that some source of credentials is set. Only AWS can tell whether they are valid.

    Raises: credentials.MissingCredentials.
    """
    if any(environment.get(name) for name in _CREDENTIAL_VARIABLES) or credentials.runs_on("Amazon EC2"):
        return
    home_dir = Path(environment.get("HOME", "~")).expanduser() / ".aws"
    files = (
        Path(environment.get("AWS_SHARED_CREDENTIALS_FILE") or home_dir / "credentials"),
        Path(environment.get("AWS_CONFIG_FILE") or home_dir / "config"),
    )
    profile = environment.get("AWS_PROFILE") or "default"
    if any(_has_profile(file, profile) for file in files):
        return
    message = f"profile {profile} is in neither {files[0]} nor {files[1]}"
    raise credentials.MissingCredentials(
        f"there are no credentials for AWS: {message}, and AWS_ACCESS_KEY_ID is not set",
        hint="run `aws configure` or `aws sso login`, or set AWS_PROFILE or AWS_ACCESS_KEY_ID and "
        "AWS_SECRET_ACCESS_KEY",
    )


def _has_profile(file: Path, profile: str) -> bool:
    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read(file)
    except (OSError, configparser.Error) as error:
        raise credentials.MissingCredentials(
            f"{file} cannot be read: {' '.join(str(error).split())}", hint="correct or remove the file"
        ) from error
    return parser.has_section(profile) or parser.has_section(f"profile {profile}")
