"""Defaults, validation, CSI driver and prices for Google Cloud.

Sources: github.com/kubernetes-sigs/gcp-compute-persistent-disk-csi-driver deploy/;
cloud.google.com/iap/docs/using-tcp-forwarding.
"""

import json
import re

from kubeforge.config import cloud
from kubeforge.config.providers import interface

_SIZES: dict[cloud.Architecture, str] = {"x86_64": "e2-standard-2", "aarch64": "c4a-standard-2"}
_NETWORK = "its name, or projects/<host project>/global/networks/<name>"
_SUBNET = "the name of a subnetwork"
_NAME = r"[a-z](?:[-a-z0-9]{0,61}[a-z0-9])?"
#: Also matches a Shared VPC in its host project, and domain-scoped projects (`domain:project`).
_NETWORKS = re.compile(
    rf"(?:(?:https://\S+/)?projects/(?P<project>[-a-z0-9.:]+)/global/networks/)?(?P<name>{_NAME})"
)
_TAG_KEY, _TAG_VALUE = re.compile(r"[a-z][-_a-z0-9]{0,62}"), re.compile(r"[-_a-z0-9]{0,63}")
#: Machine types that support only Hyperdisk.
_HYPERDISK = re.compile(r"(a3-ultragpu|a4x?|c4[ad]?|ct6e|g4|h4d|m4|n4[ad]?|tpu\d+x|x4|z3)-|.*-metal$")
#: Machine types with GPUs or TPUs, those for HPC, and Z3 with more than 18 TiB of local SSD.
#: Source: cloud.google.com/compute/docs/instances/live-migration-process#limitations.
_WITHOUT_LIVE_MIGRATION = re.compile(
    r"(a\d+x?|g[2-9]|ct\d+[a-z]*|tpu\d+x|h\d+d?)-|z3-highmem-(88$|88-highlssd|176)"
)
#: Letters of the first three zones, in regions where they are not a, b and c.
_ZONE_LETTERS = {"europe-west1": "bcd", "us-east1": "bcd"}


def parse_existing_network(settings: cloud.CloudSettings) -> tuple[str, str]:
    """Return the project and name of the existing network. Raises: ValueError."""
    match = _NETWORKS.fullmatch(settings.existing.network_id)
    project = (match and match["project"]) or settings.project
    if match is None or not project:
        raise ValueError(f"network {settings.existing.network_id}: expected {_NETWORK}")
    return project, match["name"]


def balanced_disk_type(size: str) -> str:
    """Return the balanced disk type that a machine type supports."""
    return "hyperdisk-balanced" if _HYPERDISK.match(size) else "pd-balanced"


def is_bare_metal(size: str) -> bool:
    return size.endswith("-metal")


def can_live_migrate(size: str) -> bool:
    """Return whether Google can move a running machine of this type to another host."""
    return not is_bare_metal(size) and not _WITHOUT_LIVE_MIGRATION.match(size)


def _default_zones(region: str) -> tuple[str, ...]:
    return tuple(f"{region}-{letter}" for letter in _ZONE_LETTERS.get(region, "abc"))


def _tag_error(key: str, value: str) -> str:
    if _TAG_KEY.fullmatch(key) and _TAG_VALUE.fullmatch(value):
        return ""
    return (
        "Google Cloud labels consist of at most 63 lowercase letters, digits, - and _, and their "
        "keys begin with a letter"
    )


def _validate_existing_network(settings: cloud.CloudSettings) -> interface.Problems:
    try:
        parse_existing_network(settings)
    except ValueError as error:
        yield "existing.network", str(error)
    yield from interface.validate_subnet_names(settings, re.compile(_NAME), _SUBNET)
    yield from interface.validate_security_group_names(
        settings, re.compile(_NAME), "a network tag, such as office"
    )
    yield from interface.validate_regional_subnet_count(settings, "gcp", _SUBNET)


def _iap_proxy_command(machine: cloud.CloudMachine, settings: cloud.CloudSettings) -> list[str]:
    project, zone, name = machine.provider_id.removeprefix("gce://").split("/")
    command = ["gcloud", "compute", "start-iap-tunnel", name, "%p", "--listen-on-stdin"]
    return [*command, f"--project={project}", f"--zone={zone}", "--verbosity=error"]


def _csi_driver(cluster: str, settings: cloud.CloudSettings) -> interface.Driver:
    labels = interface.format_csi_tags(settings)
    return interface.Driver(
        name="pd.csi.storage.gke.io",
        container="gce-pd-driver",
        image="registry.k8s.io/cloud-provider-gcp/gcp-compute-persistent-disk-csi-driver:v1.27.1",
        controller="csi-gce-pd-controller",
        node="csi-gce-pd-node",
        controller_arguments=(
            "--run-node-service=false",
            *([f"--extra-labels={labels}"] if labels else []),
        ),
        node_arguments=("--run-controller-service=false", "--node-name=$(KUBE_NODE_NAME)"),
        classes=_disk_classes(settings),
        paths=("/etc/udev", "/lib/udev", "/run/udev", "/sys", "/lib/modules"),
    )


def _disk_classes(settings: cloud.CloudSettings) -> tuple[interface.DiskClass, ...]:
    """Return the disk classes that the cluster's machines can attach. All are encrypted."""
    machines = settings.pools or (settings.control_plane,)
    types = {balanced_disk_type(machine.size or _SIZES[machine.architecture]) for machine in machines}
    disk_types = {"persistent-disk": "pd-balanced", "hyperdisk": "hyperdisk-balanced"}
    return tuple(
        interface.DiskClass(name, {"type": disk_type})
        for name, disk_type in disk_types.items()
        if disk_type in types
    )


def _cloud_controller_config(
    cluster: str, settings: cloud.CloudSettings, outputs: cloud.CloudOutputs | None
) -> str:
    details = outputs.details if outputs else {}
    zones = sorted({machine.zone for machine in outputs.machines if machine.zone}) if outputs else []
    values = {
        "project-id": details.get("project") or settings.project,
        "network-project-id": details.get("network_project"),
        "network-name": details.get("network"),
        "subnetwork-name": details.get("subnetwork"),
        "node-tags": details.get("node_tag"),
        "local-zone": next(iter(zones), None),
        "labels": json.dumps(settings.tags) if settings.tags else None,
    }
    return interface.render_ini("global", values)


CLOUD = interface.Cloud(
    component="GcpCluster",
    distribution="pulumi-gcp",
    account="project",
    needs_account=True,
    sizes=_SIZES,
    small_size="e2-micro",
    zones=_default_zones,
    tag_problem=_tag_error,
    network=_NETWORK,
    subnet=_SUBNET,
    network_problems=_validate_existing_network,
    tunnel=interface.Tunnel(
        mode="iap",
        programs=("gcloud",),
        hint="this needs the role roles/iap.tunnelResourceAccessor in the project",
        command=_iap_proxy_command,
    ),
    registry=interface.Registry(
        pattern=re.compile(
            r"(?P<location>[-a-z0-9]+)-docker\.pkg\.dev/(?P<project>[-a-z0-9]+)/(?P<repository>[-_.a-z0-9]+)"
        ),
        example="europe-west3-docker.pkg.dev/<project>/<repository>",
        images="{location}-docker.pkg.dev/{project}/{repository}/",
        needs_new_machines=True,
    ),
    # Prices in us-central1, as of 2026.
    prices=interface.Prices(
        sizes={
            "e2-micro": 0.0084,
            "e2-medium": 0.0335,
            "e2-standard-2": 0.067,
            "e2-standard-4": 0.134,
            "e2-standard-8": 0.2681,
            "n2-standard-2": 0.0971,
            "n2-standard-4": 0.1942,
            "c4a-standard-2": 0.0898,
            "c4a-standard-4": 0.1796,
        },
        disk=0.1,
        spot=0.4,
        balancer=0.025,
        nat_gateway=0.0014,
        address=0.005,
    ),
    driver=_csi_driver,
    controller_config=_cloud_controller_config,
    traces=(
        "in Google Cloud the disks are named pvc-*, and the forwarding rules are named `a` followed by "
        "31 hexadecimal digits"
    ),
    example="        region: europe-west3\n        project: my-project\n",
)
