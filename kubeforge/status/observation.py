"""What `cluster_status` observes of an installed cluster, and `diagnosis` judges."""

import msgspec

from control_plane.lib.datastore_files import record
from kubeforge.addons import report
from kubeforge.backups import health as backup_health
from kubeforge.backups.partial import lost_addons
from kubeforge.health import features, service_health, verify
from kubeforge.inventory import model
from kubeforge.pki import expiry_report
from kubeforge.state import journal
from kubeforge.status import cluster_objects, machine_status
from kubeforge.status.problems import Problem
from kubeforge.users import tokens
from kubeforge.volumes import listing as volume_listing


class ApiStatus(msgspec.Struct, frozen=True):
    """What the API server reports. `problem` says why it reports nothing."""

    nodes: tuple[verify.NodeInfo, ...] = ()
    credentials: tuple[tokens.Credential, ...] = ()
    backup: record.Record | None = None
    addons: tuple[report.AddonStatus, ...] = ()
    problem: str = ""
    objects: cluster_objects.Objects = cluster_objects.Objects()
    failed_pods: tuple[Problem, ...] = ()
    warnings: tuple[str, ...] = ()
    expectations: features.Expectations = features.Expectations()
    volumes: volume_listing.Objects = volume_listing.Objects()
    addon_gaps: tuple[lost_addons.Gap, ...] = ()


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster at one moment. `etcd` lists etcd's problems, and `notes` are facts such as the last backup.

    `reported` has the findings of the checks that need I/O. `expiries` include the admin host's.
    `used_bytes` has the volumes' directories of the nodes that are short of space, by node.
    """

    inventory: model.Inventory
    machines: dict[str, machine_status.MachineStatus]
    api: ApiStatus
    etcd: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    reported: tuple[Problem, ...] = ()
    expiries: tuple[expiry_report.Expiry, ...] = ()
    services: dict[str, service_health.Report] = {}
    unfinished: tuple[journal.Entry, ...] = ()
    volumes: tuple[volume_listing.Volume, ...] = ()
    backups: backup_health.Report = backup_health.Report()
    used_bytes: dict[str, dict[str, int]] = {}
    is_being_adopted: bool = False

    @property
    def nodes(self) -> dict[str, verify.NodeInfo]:
        return {node.name: node for node in self.api.nodes}

    def failing_services(self, machine: str) -> dict[str, str]:
        """Return the problems of a machine's services that run but do not do their job, by unit."""
        services = self.services.get(machine, service_health.Report()).services
        return {
            unit: service.problem for unit, service in services.items() if service.running and service.problem
        }
