"""Defaults, validation, CSI driver and prices for Amazon Web Services.

Sources: github.com/kubernetes-sigs/aws-ebs-csi-driver deploy/; docs.aws.amazon.com/systems-manager "Allow and
control permissions for SSH connections through Session Manager".
"""

import json
import re

from kubeforge.config import cloud
from kubeforge.config.providers import interface

_NETWORK, _SUBNET = "vpc-0123456789abcdef0", "subnet-0123456789abcdef0"
#: Letters of the first three zones, in regions where they are not a, b and c.
_ZONE_LETTERS = {"ap-northeast-1": "acd", "ca-central-1": "abd"}


def _default_zones(region: str) -> tuple[str, ...]:
    return tuple(f"{region}{letter}" for letter in _ZONE_LETTERS.get(region, "abc"))


def _tag_error(key: str, value: str) -> str:
    if 1 <= len(key) <= 128 and len(value) <= 256 and key[:4].lower() != "aws:":
        return ""
    return "AWS tags need keys of 1 to 128 characters that do not begin with aws:, and values of at most 256"


def _validate_cloud_settings(settings: cloud.CloudSettings) -> interface.Problems:
    if settings.network.prefixlen < 16 and not settings.existing.network_id:
        yield "network", f"{settings.network} is too large for a VPC; use a /16 or smaller"


def _validate_existing_network(settings: cloud.CloudSettings) -> interface.Problems:
    existing_network, mode = settings.existing, settings.access.mode
    if not re.fullmatch(r"vpc-[0-9a-f]+", existing_network.network_id):
        yield "existing.vpc", f"{existing_network.network_id} is not a VPC ID such as {_NETWORK}"
    yield from interface.validate_subnet_names(settings, re.compile(r"subnet-[0-9a-f]+"), _SUBNET)
    yield from interface.validate_security_group_names(
        settings, re.compile(r"sg-[0-9a-f]+"), "sg-0123456789abcdef0"
    )
    if not settings.zones:
        yield "zones", "name the zones of the subnets in cloud.existing, in the same order"
    for subnet_type, unneeded_kind in (("private", "public"), ("public", "private")):
        count = len(getattr(existing_network, subnet_type))
        if mode != unneeded_kind and settings.zones and count != len(settings.zones):
            yield (
                f"existing.{subnet_type}",
                f"access.mode {mode} needs one for each of the {len(settings.zones)} zones, "
                f"and there are {count}",
            )


def _ssm_proxy_command(machine: cloud.CloudMachine, settings: cloud.CloudSettings) -> list[str]:
    command = ["aws", "ssm", "start-session", "--region", settings.region]
    command += ["--target", machine.provider_id.rpartition("/")[2]]
    return [*command, "--document-name", "AWS-StartSSHSession", "--parameters", "portNumber=%p"]


def _csi_driver(cluster: str, settings: cloud.CloudSettings) -> interface.Driver:
    tags = interface.format_csi_tags(settings)
    return interface.Driver(
        name="ebs.csi.aws.com",
        container="ebs-plugin",
        image="public.ecr.aws/ebs-csi-driver/aws-ebs-csi-driver:v1.67.0",
        controller="ebs-csi-controller",
        node="ebs-csi-node",
        controller_arguments=(
            "controller",
            # The control plane's IAM permissions depend on this tag.
            f"--k8s-tag-cluster-id={cluster}",
            *([f"--extra-tags={tags}"] if tags else []),
        ),
        node_arguments=(
            "node",
            "--csi-mount-point-prefix=/var/lib/kubelet/plugins/kubernetes.io/csi/ebs.csi.aws.com/",
        ),
        classes=(interface.DiskClass("ebs", {"type": "gp3", "encrypted": "true"}),),
        fs_group_policy="File",
        node_name_variable="CSI_NODE_NAME",
    )


def _cloud_controller_config(
    cluster: str, settings: cloud.CloudSettings, outputs: cloud.CloudOutputs | None
) -> str:
    values = {
        # Upstream's key takes a region as well as a zone.
        "Zone": settings.region,
        "VPC": outputs.details.get("vpc") if outputs else None,
        "KubernetesClusterID": cluster,
        "AdditionalTags": json.dumps(settings.tags) if settings.tags else None,
    }
    return interface.render_ini("Global", values)


CLOUD = interface.Cloud(
    component="AwsCluster",
    distribution="pulumi-aws",
    sizes={"x86_64": "m6i.large", "aarch64": "m6g.large"},
    small_size="t3.micro",
    zones=_default_zones,
    tag_problem=_tag_error,
    problems=_validate_cloud_settings,
    network=_NETWORK,
    subnet=_SUBNET,
    network_problems=_validate_existing_network,
    tunnel=interface.Tunnel(
        mode="ssm",
        programs=("aws", "session-manager-plugin"),
        hint=(
            "this needs the permission ssm:StartSession, and the machines need outbound access to AWS "
            "Systems Manager"
        ),
        command=_ssm_proxy_command,
    ),
    registry=interface.Registry(
        pattern=re.compile(
            r"(?P<host>(?P<account>\d{12})\.dkr\.ecr\.(?P<region>[-a-z0-9]+)\.amazonaws\.com(\.cn)?)"
        ),
        example="123456789012.dkr.ecr.eu-central-1.amazonaws.com",
        images="{host}",
    ),
    # Prices in us-east-1, as of 2026.
    prices=interface.Prices(
        sizes={
            "t3.micro": 0.0104,
            "t3.medium": 0.0416,
            "t3.large": 0.0832,
            "t4g.large": 0.0672,
            "m6i.large": 0.096,
            "m6i.xlarge": 0.192,
            "m6i.2xlarge": 0.384,
            "m6g.large": 0.077,
            "m6g.xlarge": 0.154,
            "m7i.large": 0.1008,
            "m7g.large": 0.0816,
            "c6i.large": 0.085,
            "c6i.xlarge": 0.17,
            "c7g.large": 0.0725,
            "r6i.large": 0.126,
            "r6i.xlarge": 0.252,
        },
        disk=0.08,
        spot=0.4,
        balancer=0.0225,
        nat_gateway=0.045,
        address=0.005,
    ),
    driver=_csi_driver,
    controller_config=_cloud_controller_config,
    traces="in AWS they have the tag kubernetes.io/cluster/{name}",
    example="        region: eu-central-1\n",
)
