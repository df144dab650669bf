"""The GCP-specific parts of a stack: program, Pulumi configuration and credential check."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

lazy import pulumi

from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi import credentials
lazy from kubeforge.pulumi.gcp import cluster as component

INSTANCE = "gcp:compute/instance:Instance"
#: The output that tells an instance from an earlier one of the same name.
INSTANCE_ID = "instanceId"
#: The path of each resource type within a project. Types that are safe to create again are omitted.
_RESOURCE_ID_TEMPLATES = {
    "compute/address:Address": "regions/{region}/addresses/{name}",
    "compute/firewall:Firewall": "global/firewalls/{name}",
    "compute/forwardingRule:ForwardingRule": "regions/{region}/forwardingRules/{name}",
    "compute/instance:Instance": "zones/{zone}/instances/{name}",
    "compute/instanceGroup:InstanceGroup": "zones/{zone}/instanceGroups/{name}",
    "compute/network:Network": "global/networks/{name}",
    "compute/regionBackendService:RegionBackendService": "regions/{region}/backendServices/{name}",
    "compute/regionHealthCheck:RegionHealthCheck": "regions/{region}/healthChecks/{name}",
    "compute/router:Router": "regions/{region}/routers/{name}",
    "compute/routerNat:RouterNat": "{region}/{router}/{name}",
    "compute/subnetwork:Subnetwork": "regions/{region}/subnetworks/{name}",
    "dns/recordSet:RecordSet": "managedZones/{managedZone}/rrsets/{name}/{type}",
    "projects/iAMCustomRole:IAMCustomRole": "roles/{roleId}",
    "serviceaccount/account:Account": "serviceAccounts/{accountId}@{project}.iam.gserviceaccount.com",
}
_CREDENTIAL_VARIABLES = (
    "GOOGLE_CREDENTIALS",
    "GOOGLE_CLOUD_KEYFILE_JSON",
    "GCLOUD_KEYFILE_JSON",
    "GOOGLE_OAUTH_ACCESS_TOKEN",
)


def configuration(settings: cloud.CloudSettings) -> dict[str, str]:
    return {"gcp:project": settings.project, "gcp:region": settings.region}


def build(
    cluster: str,
    settings: cloud.CloudSettings,
    ssh_public_key: str,
    machines: Sequence[cloud_layout.PlannedMachine],
) -> Any:
    """Create the component. This runs as the Pulumi program."""
    return component.GcpCluster(cluster, settings, ssh_public_key, machines=machines)


def find(kind: str, inputs: Mapping[str, Any]) -> str:
    """Return the ID that a resource would have. Pulumi then checks whether it exists.

    This runs inside the Pulumi program.
    """
    template = _RESOURCE_ID_TEMPLATES.get(kind.removeprefix("gcp:"))
    if template is None:
        return ""
    project = inputs.get("project") or pulumi.Config("gcp").require("project")
    root = "" if kind.endswith(":RouterNat") else "projects/"
    return f"{root}{project}/" + template.format_map({**inputs, "project": project})


def check_credentials(environment: Mapping[str, str] = os.environ) -> None:
    """Check that some source of credentials is set. Only Google can tell whether they are valid.

    Raises: credentials.MissingCredentials.
    """
    if any(environment.get(name) for name in _CREDENTIAL_VARIABLES) or credentials.runs_on("Google"):
        return
    if key_file := environment.get("GOOGLE_APPLICATION_CREDENTIALS"):
        if Path(key_file).is_file():
            return
        raise credentials.MissingCredentials(
            f"GOOGLE_APPLICATION_CREDENTIALS names {key_file}, which does not exist",
            hint="correct it, or unset it and run: gcloud auth application-default login",
        )
    home_dir = Path(environment.get("HOME", "~")).expanduser()
    directory = Path(environment.get("CLOUDSDK_CONFIG") or home_dir / ".config" / "gcloud")
    if (directory / "application_default_credentials.json").is_file():
        return
    raise credentials.MissingCredentials(
        f"there are no credentials for Google Cloud: {directory} holds no application default credentials",
        hint="run `gcloud auth application-default login`, or set GOOGLE_APPLICATION_CREDENTIALS",
    )
