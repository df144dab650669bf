"""The IAM policies of a cluster's machines in AWS. No I/O."""

import json
from collections.abc import Sequence
from typing import Any

from control_plane.lib.s3 import bucket
from kubeforge.config.providers import aws as known
from kubeforge.pulumi.aws.tables import cluster_tag

#: What the cloud-controller-manager and the CSI driver's controller do on a control-plane machine.
CONTROL_PLANE_ACTIONS = (
    # Elastic Load Balancing checks these two as the caller until the account has its service-linked role.
    "ec2:DescribeAccountAttributes",
    "ec2:DescribeInternetGateways",
    # It checks this one for a Service with the annotation eip-allocations.
    "ec2:DescribeAddresses",
    "ec2:DescribeInstances",
    "ec2:DescribeInstanceTypes",
    "ec2:DescribeVolumeStatus",
    "ec2:DescribeAvailabilityZones",
    "ec2:DescribeTags",
    "ec2:DescribeVolumes",
    "ec2:DescribeVolumesModifications",
    "ec2:DescribeRouteTables",
    "ec2:DescribeSecurityGroups",
    "ec2:DescribeSubnets",
    "ec2:DescribeVpcs",
    "elasticloadbalancing:DescribeListeners",
    "elasticloadbalancing:DescribeLoadBalancers",
    "elasticloadbalancing:DescribeTags",
    "elasticloadbalancing:DescribeTargetGroups",
    "elasticloadbalancing:DescribeTargetHealth",
)
#: Actions allowed only on resources with the cluster's tag.
CONTROL_PLANE_TAGGED_ACTIONS = (
    "ec2:AttachVolume",
    "ec2:AuthorizeSecurityGroupIngress",
    "ec2:CreateRoute",
    "ec2:DeleteRoute",
    "ec2:DeleteVolume",
    "ec2:DetachVolume",
    "ec2:ModifyInstanceAttribute",
    "ec2:ModifyVolume",
    "ec2:ReplaceRoute",
    "ec2:RevokeSecurityGroupIngress",
    "elasticloadbalancing:CreateListener",
    "elasticloadbalancing:DeleteListener",
    "elasticloadbalancing:DeleteLoadBalancer",
    "elasticloadbalancing:DeleteTargetGroup",
    "elasticloadbalancing:DeregisterTargets",
    "elasticloadbalancing:ModifyListener",
    "elasticloadbalancing:ModifyLoadBalancerAttributes",
    "elasticloadbalancing:ModifyTargetGroup",
    "elasticloadbalancing:ModifyTargetGroupAttributes",
    "elasticloadbalancing:RegisterTargets",
)
#: Actions that create resources, which must get the cluster's tag.
CONTROL_PLANE_CREATE_ACTIONS = (
    "ec2:CreateVolume",
    "elasticloadbalancing:AddTags",
    "elasticloadbalancing:CreateLoadBalancer",
    "elasticloadbalancing:CreateTargetGroup",
)


def control_plane_policy(name: str, backup_target: str = "") -> str:
    """Return the control plane's IAM policy as JSON; `backup_target` is an `s3://` URL that it may use."""
    tag = cluster_tag(name)
    statements: list[dict[str, Any]] = [
        {"Effect": "Allow", "Action": list(CONTROL_PLANE_ACTIONS), "Resource": "*"},
        {
            "Effect": "Allow",
            "Action": list(CONTROL_PLANE_TAGGED_ACTIONS),
            "Resource": "*",
            "Condition": {"StringEquals": {f"aws:ResourceTag/{tag}": "owned"}},
        },
        {
            "Effect": "Allow",
            "Action": list(CONTROL_PLANE_CREATE_ACTIONS),
            "Resource": "*",
            "Condition": {"StringEquals": {f"aws:RequestTag/{tag}": "owned"}},
        },
        {
            # Allows tagging a volume at creation.
            "Effect": "Allow",
            "Action": ["ec2:CreateTags"],
            "Resource": "arn:*:ec2:*:*:volume/*",
            "Condition": {
                "StringEquals": {f"aws:RequestTag/{tag}": "owned", "ec2:CreateAction": "CreateVolume"}
            },
        },
        {
            # An account's first load balancer creates this role.
            "Effect": "Allow",
            "Action": ["iam:CreateServiceLinkedRole"],
            "Resource": "*",
            "Condition": {"StringEquals": {"iam:AWSServiceName": "elasticloadbalancing.amazonaws.com"}},
        },
    ]
    if backup_target:
        statements += _backup_statements(backup_target)
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, sort_keys=True)


def _backup_statements(target: str) -> list[dict[str, Any]]:
    name, prefix = bucket.split_url(target)
    return [
        {"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": f"arn:*:s3:::{name}"},
        {
            "Effect": "Allow",
            "Action": ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:GetObject", "s3:PutObject"],
            "Resource": f"arn:*:s3:::{name}/{prefix}*",
        },
    ]


def pull_policy(registries: Sequence[str]) -> str:
    """Return the IAM policy, as JSON, that allows pulling images from these ECR registries."""
    repositories = [
        "arn:*:ecr:{region}:{account}:repository/*".format_map(known.CLOUD.registry.parse(registry))
        for registry in registries
    ]
    actions = ["ecr:BatchCheckLayerAvailability", "ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer"]
    actions.append("ecr:BatchImportUpstreamImage")  # A pull-through cache fetches an image on its first pull.
    statements = [
        {"Effect": "Allow", "Action": ["ecr:GetAuthorizationToken"], "Resource": "*"},
        {"Effect": "Allow", "Action": actions, "Resource": repositories},
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, sort_keys=True)


MAY_ASSUME = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [
            {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "ec2.amazonaws.com"}}
        ],
    },
    sort_keys=True,
)

#: The minimum that the SSM Agent needs for sessions. Source: docs.aws.amazon.com/systems-manager "Create a
#: custom IAM role for Session Manager".
SESSIONS_POLICY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [
            {
                "Effect": "Allow",
                "Action": [
                    "ssm:UpdateInstanceInformation",
                    "ssmmessages:CreateControlChannel",
                    "ssmmessages:CreateDataChannel",
                    "ssmmessages:OpenControlChannel",
                    "ssmmessages:OpenDataChannel",
                ],
                "Resource": "*",
            }
        ],
    },
    sort_keys=True,
)
