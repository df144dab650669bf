"""Describes local volumes and their copies in the target, for `volumes list`, `status` and the dashboard."""

import datetime
from collections.abc import Collection, Iterable, Iterator, Sequence

import msgspec

from control_plane.api import meta, node_storage
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client import rest
from control_plane.lib.volume_copies import records, retention
from kubeforge.config import backups, schema
from kubeforge.inventory import model
from kubeforge.state import local as states
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import holdings

_MAX_LINES = 10


class LastCopy(msgspec.Struct, frozen=True, kw_only=True):
    id: str
    time: datetime.datetime
    bytes: int
    crash_consistent: bool

    def __str__(self) -> str:
        return f"{format_time(self.time)}, {'' if self.crash_consistent else 'not '}crash-consistent"


class Volume(msgspec.Struct, frozen=True, kw_only=True):
    """A local volume. `pvc` is `namespace/name`, or empty if the PersistentVolume was never bound.

    `backup` is `live`, `pause` or `off`. `problem` says why it lacks the copy that it should have.
    """

    pvc: str
    name: str
    phase: str
    node: str
    directory: str
    size: str
    backup: str
    last_copy: LastCopy | None
    problem: str
    proved: datetime.datetime | None = None
    """When its copies passed their last proof."""

    @property
    def handle(self) -> str:
        return self.directory.rpartition("/")[2]

    @property
    def title(self) -> str:
        return f"PVC {self.pvc}" if self.pvc else f"PV {self.name}"


def format_time(time: datetime.datetime) -> str:
    return f"{time.astimezone(datetime.UTC):%Y-%m-%d %H:%M:%S} UTC"


def format_age(age: datetime.timedelta) -> str:
    seconds = max(0, int(age.total_seconds()))
    for unit, length in (("d", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length} {unit}"
    return f"{seconds} s"


class Objects(msgspec.Struct, frozen=True):
    pvs: Sequence[meta.Object] = ()
    pvcs: Sequence[meta.Object] = ()


class Listing(msgspec.Struct, frozen=True):
    """`warnings` name the machines whose copies are unknown."""

    volumes: tuple[Volume, ...] = ()
    warnings: tuple[str, ...] = ()


async def read_objects(api: rest.Client, settings: schema.ClusterSettings) -> Objects:
    pvs = (await api.list(PERSISTENT_VOLUMES, label_selector=node_storage.NODE_LABEL)).items
    pvcs = (await api.list(PERSISTENT_VOLUME_CLAIMS)).items if pvs and settings.backup.volumes else []
    return Objects(pvs, pvcs)


def with_copies(
    inventory: model.Inventory,
    state: states.ClusterState,
    objects: Objects,
    now: datetime.datetime,
    down: Collection[str] = (),
) -> Listing:
    """Describe the volumes with what the target holds. Machines that are `down` are not asked.

    Read the `objects` first, so that the target has every copy that they name.
    """
    held = holdings.Holdings()
    if objects.pvs and inventory.settings.backup.volumes:
        held = holdings.read(agent_calls.Agents(inventory, state), objects.pvs, now, down)
    return Listing(
        tuple(describe(objects.pvs, objects.pvcs, inventory.settings, now, held)),
        tuple(f"Copies of volumes were not checked: {failure}" for failure in held.failures),
    )


def describe(
    pvs: Iterable[meta.Object],
    pvcs: Iterable[meta.Object],
    settings: schema.ClusterSettings,
    now: datetime.datetime,
    held: holdings.Holdings,
) -> list[Volume]:
    """Return the local volumes, sorted by PVC."""
    volumes, pvc_by_uid = [], {meta.uid_of(pvc): pvc for pvc in pvcs}
    overdue_before = now
    if settings.backup.volumes:
        overdue_before = retention.overdue_before(backups.to_cron(settings.backup.schedule), now)
    for pv in filter(records.node_of, pvs):
        spec, claim, copy = pv["spec"], records.claim_of(pv), held.newest.get(meta.name_of(pv))
        pvc = pvc_by_uid.get((spec.get("claimRef") or {}).get("uid", ""))
        is_backed_up = settings.backup.volumes and not records.is_being_deleted(pv)
        mode = records.policy_of(pvc).mode if is_backed_up else "off"
        proof = held.proofs.get(meta.name_of(pv))
        volumes.append(
            Volume(
                pvc=str(claim) if claim.name else "",
                name=meta.name_of(pv),
                phase=(pv.get("status") or {}).get("phase") or "",
                node=records.node_of(pv),
                directory=f"{settings.node_storage.path}/{spec['csi']['volumeHandle']}",
                size=claim.size,
                backup=mode,
                last_copy=summarize(copy) if copy else None,
                problem="" if mode == "off" else _problem(pv, held, overdue_before, now),
                proved=proof.time if proof and not proof.failure else None,
            )
        )
    return sorted(volumes, key=lambda volume: (volume.pvc, volume.name))


def summarize(copy: records.Copy) -> LastCopy:
    return LastCopy(
        id=copy.id[:8], time=copy.time, bytes=copy.bytes, crash_consistent=copy.is_crash_consistent
    )


def _problem(
    pv: meta.Object, held: holdings.Holdings, overdue_before: datetime.datetime, now: datetime.datetime
) -> str:
    name, announced = meta.name_of(pv), records.last_copy_of(pv)
    if (proof := held.proofs.get(name)) and proof.failure:
        return f"failed its proof at {format_time(proof.time)}: {proof.failure}"
    if failure := records.failure_of(pv):
        return f"failed at {format_time(failure.time)}: {failure.reason}"
    if held.is_unknown:
        return "cannot be checked: the backup target cannot be read"
    if name in held.unusable:
        return held.unusable[name]
    copy = held.newest.get(name)
    if announced and (copy is None or copy.time < announced.time):
        where = "the control-plane machines that respond do" if held.failures else "the target does"
        return f"is missing: {where} not have the copy of {format_time(announced.time)}"
    since = copy.time if copy else meta.parse_time(pv["metadata"]["creationTimestamp"])
    if since < overdue_before:
        return (
            f"is overdue: {f'its last copy is {format_age(now - since)} old' if copy else 'it has no copy'}"
        )
    return ""


def last_copy_lines(volumes: Sequence[Volume], settings: backups.BackupSettings) -> Iterator[str]:
    """Name the volumes that have no copy, and then those with the oldest copies."""
    if not settings.volumes:
        yield from _naming("Not backed up, because backup.volumes is off", volumes)
        return
    uncopied = [volume for volume in volumes if not volume.last_copy and not volume.problem]
    yield from _naming("No copy yet", [volume for volume in uncopied if volume.backup != "off"])
    yield from _naming("No copy, and opted out", [volume for volume in uncopied if volume.backup == "off"])
    copied = [(volume.last_copy, volume) for volume in volumes if volume.last_copy and volume.backup != "off"]
    for copy, volume in sorted(copied, key=lambda pair: pair[0].time)[:_MAX_LINES]:
        yield f"Last copy of {volume.title}: {copy}" + (
            f"; proved {format_time(volume.proved)}" if volume.proved else ""
        )
    if copied[_MAX_LINES:]:
        yield f"For the other {len(copied) - _MAX_LINES} volumes, see: kubeforge volumes list"


def _naming(heading: str, volumes: Sequence[Volume]) -> Iterator[str]:
    more = (
        f" and {len(volumes) - _MAX_LINES} more; see: kubeforge volumes list" if volumes[_MAX_LINES:] else ""
    )
    if volumes:
        yield f"{heading}: {', '.join(volume.title for volume in volumes[:_MAX_LINES])}{more}"
