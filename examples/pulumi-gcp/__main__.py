"""One cluster in Google Cloud as part of a larger Pulumi program.

`pulumi stack output cluster --show-secrets --json` gives the machines, the API's address and the SSH user.
"""

import pulumi

import kubeforge.pulumi
from kubeforge.config.cloud import CloudSettings, NodePool

config = pulumi.Config()
settings = CloudSettings(
    region=config.require("region"),
    project=config.require("project"),
    debian_release=13,
    pools=(
        NodePool(name="default", count=config.require_int("workers")),
        # Arm spot instances, for work that tolerates interruptions.
        NodePool(
            name="batch",
            count=1,
            architecture="aarch64",
            spot=True,
            labels={"workload": "batch"},
            taints=({"key": "workload", "value": "batch", "effect": "NoSchedule"},),
        ),
    ),
    tags={"team": "platform"},
)
cluster = kubeforge.pulumi.GcpCluster(
    config.require("cluster"), settings=settings, ssh_public_key=config.require("ssh-public-key")
)
pulumi.export("cluster", cluster.outputs)
