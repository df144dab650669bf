"""Decides where volumes go and which copies they get, and describes that before anything changes."""

import datetime
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import meta, node_storage, quantity
from control_plane.api.meta import Object
from control_plane.lib.volume_copies import records
from kubeforge import data_loss, errors
from kubeforge.effects import scheduler_filters
from kubeforge.images.push import format_size
from kubeforge.volumes import listing, rebinding
from kubeforge.volumes.observation import Observed

_BYTES_PER_SECOND = 100 << 20
"""For the estimate of a move's downtime, in which both nodes read the whole volume."""
_SWITCH_SECONDS = 15


class _NoRoom(errors.ConfigError):
    """Some volumes fit on no node. Others still may."""


class Item(msgspec.Struct, frozen=True, kw_only=True):
    """A volume, and the `copy` that it gets. Without one, it is moved. `inode` is its staged directory's.

    `at` is the time or ID by which the administrator has chosen the copy. `alternatives` describe others that
    may be meant.
    """

    pv: Object
    bytes: int
    copy: records.Copy | None = None
    at: str = ""
    is_opted_out: bool = False
    inode: int = 0
    alternatives: tuple[str, ...] = ()

    @classmethod
    def restoring(cls, pv: Object, copy: records.Copy, at: str, alternatives: Iterable[str]) -> Item:
        size = copy.bytes if copy.disk_bytes is None else copy.disk_bytes
        return cls(pv=pv, bytes=size, copy=copy, at=at, alternatives=tuple(alternatives))

    @property
    def least_bytes(self) -> int:
        """If a copy does not say what it takes on a disk, whatever exceeds its PVC's size may be holes."""
        is_known = self.copy is None or self.copy.disk_bytes is not None
        return self.bytes if is_known else min(self.bytes, quantity.value(records.claim_of(self.pv).size))

    @property
    def volume(self) -> str:
        return meta.name_of(self.pv)

    @property
    def title(self) -> str:
        claim = records.claim_of(self.pv)
        return f"PVC {claim}" if claim.name else f"PV {self.volume}"


class Transfer(msgspec.Struct, frozen=True, kw_only=True):
    """Volumes that switch together. `source` is empty for a new PVC, and is `target` for a restore in place.

    `stops` are the pods that have to stop, and `bare_pods` those of them that nothing recreates. If it
    `uses_present_files`, nothing is copied, because only the target has the volumes. If it
    `deletes_present_files`, it does so before it fetches the copies, which do not fit next to them.
    """

    items: tuple[Item, ...]
    source: str
    target: str
    is_source_lost: bool = False
    uses_present_files: bool = False
    deletes_present_files: bool = False
    stops: tuple[str, ...] = ()
    bare_pods: tuple[str, ...] = ()

    @property
    def is_move(self) -> bool:
        return self.items[0].copy is None

    @property
    def volumes(self) -> list[str]:
        return [item.volume for item in self.items]

    @property
    def titles(self) -> str:
        return ", ".join(item.title for item in self.items)


class Selection(msgspec.Struct, frozen=True):
    """`problems` name the volumes that were asked for, and that have no transfer."""

    transfers: list[Transfer]
    problems: list[str] = []

    def __add__(self, other: Selection) -> Selection:
        return Selection(self.transfers + other.transfers, self.problems + other.problems)


class Placement:
    """Chooses nodes with the scheduler's filters, and remembers what it has put on them."""

    def __init__(self, observed: Observed, wanted: str = "", excluded: Collection[str] = ()) -> None:
        """Raises: errors.ConfigError if `wanted` cannot take volumes."""
        self._observed, self._wanted, self._pvs = observed, wanted, dict(observed.pvs)
        self._placed_pods: list[str] = []
        self._free_bytes = {node: disk.free_bytes for node, disk in observed.disks.items()}
        self._eligible = {
            node
            for node in observed.disks
            if observed.is_ready(node) and node not in excluded and node not in observed.leaving
            if meta.labels_of(observed.nodes[node]).get(node_storage.NODE_LABEL) == node
        }
        if wanted and wanted not in self._eligible:
            raise errors.ConfigError(
                [observed.failures.get(wanted) or f"{wanted} is not a ready node that can be reached"],
                hint="see: kubeforge status",
            )

    def choose(
        self, items: Sequence[Item], pods: Sequence[Object], source: str, companions: Collection[str] = ()
    ) -> str:
        """Return the node with the most free space on which the pods can run.

        The pods also use the `companions`, which are assumed to be recreated there.

        Raises: errors.ConfigError.
        """
        needed, reasons = sum(item.least_bytes for item in items), []
        candidates = [self._wanted] if self._wanted else sorted(self._eligible, key=self._preference)
        for node in (node for node in candidates if node != source):
            pvs = self._pvs | {item.volume: rebinding.pv_on_node(item.pv, node) for item in items}
            pvs |= {volume: rebinding.pv_on_node(pvs[volume], node) for volume in companions}
            if needed > (free_bytes := self._free_bytes[node]):
                reasons.append(
                    f"{node}: {format_size(needed)} are needed, and {format_size(free_bytes)} are free"
                )
            elif reason := self._why_pods_do_not_fit(pods, pvs):
                reasons.append(f"{node}: {reason}")
            else:
                self._pvs, self._free_bytes[node] = pvs, free_bytes - needed
                self._placed_pods += map(meta.uid_of, pods)
                return node
        raise _NoRoom(
            [
                f"no other node can take {', '.join(item.title for item in items)}",
                *(*reasons, *self._observed.failures.values())[:10],
            ],
            hint="add a node, or make room on one",
        )

    def reserve_in_place(self, items: Sequence[Item], present_bytes: int, *, allows_data_loss: bool) -> bool:
        """Reserve space for copies, and return whether that takes the deletion of the present files.

        Raises: errors.ConfigError.
        """
        node, needed = records.node_of(items[0].pv), sum(item.bytes for item in items)
        if self._wanted not in ("", node):
            raise errors.ConfigError(
                [f"{items[0].title} is on {node}, which is not lost"],
                hint="restore it in place without --to, or see: kubeforge volumes move --help",
            )
        free_bytes = self._free_bytes[node]
        shortage = (
            f"{', '.join(item.title for item in items)} needs {format_size(needed)}, and {node} has "
            f"{format_size(free_bytes)} free. Free some space there, or use another node with --into"
        )
        if deletes := free_bytes < needed <= free_bytes + present_bytes:
            if not allows_data_loss:
                raise _NoRoom([f"{shortage}. To delete its present files first, add {data_loss.FLAG}"])
            needed -= present_bytes
        elif (
            needed := needed if needed <= free_bytes else sum(item.least_bytes for item in items)
        ) > free_bytes:
            raise _NoRoom([shortage])
        self._free_bytes[node] -= needed
        return deletes

    def _preference(self, node: str) -> tuple[bool, int, str]:
        """A volume without pods should not end up where they may be unable to run."""
        spec = self._observed.nodes[node]["spec"]
        return bool(spec.get("taints") or spec.get("unschedulable")), -self._free_bytes[node], node

    def _existing_volumes(self, pod: Object) -> list[Object]:
        """A pod's other PVCs may have yet to be restored or provisioned, and then follow it."""

        def is_bound(source: Object) -> bool:
            pvc = self._observed.pvcs.get(f"{meta.namespace_of(pod)}/{source['claimName']}")
            return bool(pvc and pvc["spec"].get("volumeName"))

        volumes = pod["spec"].get("volumes") or ()
        return [
            item for item in volumes if not (source := item.get("persistentVolumeClaim")) or is_bound(source)
        ]

    def _why_pods_do_not_fit(self, pods: Sequence[Object], pvs: Mapping[str, Object]) -> str:
        if not pods:
            return ""
        observed, uids = self._observed, [*self._placed_pods, *map(meta.uid_of, pods)]
        reasons = scheduler_filters.run(
            nodes=list(observed.nodes.values()),
            pods=[
                pod | {"spec": {"nodeName": ""} | pod["spec"] | {"volumes": self._existing_volumes(pod)}}
                for pod in observed.pods
                if meta.uid_of(pod) in uids or (pod["spec"].get("nodeName") and not meta.is_deleting(pod))
            ],
            claims=list(observed.pvcs.values()),
            volumes=list(pvs.values()),
            namespaces=observed.namespaces,
            evicted=uids,
        )
        failing = (pod for pod in pods if meta.uid_of(pod) in reasons)
        return next((f"pod {meta.key_of(pod)}: {reasons[meta.uid_of(pod)]}" for pod in failing), "")


def _transfer(
    observed: Observed, items: Sequence[Item], placement: Placement | None, companions: Collection[str] = ()
) -> Transfer:
    """Without a `placement`, the volumes stay on their node."""
    source, volumes = records.node_of(items[0].pv), [item.volume for item in items]
    pods, is_lost = observed.users(volumes), observed.is_lost(source)
    stopping = [pod for pod in pods if pod["spec"].get("nodeName") == source]
    if placement is None and not set(volumes) & set(observed.disks[source].mounted):
        stopping = []
    # A pod that is terminating on a lost node stands for its replacement only if there is none yet.
    live_pods = [pod for pod in pods if not meta.is_deleting(pod)] or pods
    return Transfer(
        items=tuple(items),
        source=source,
        target=placement.choose(items, live_pods, source, companions) if placement else source,
        is_source_lost=is_lost,
        stops=tuple(str(meta.key_of(pod)) for pod in stopping),
        bare_pods=tuple(str(meta.key_of(pod)) for pod in stopping if not meta.controller_of(pod)),
    )


def plan_moves(observed: Observed, groups: Sequence[Sequence[str]], placement: Placement) -> Selection:
    """Raises: errors.MachineError."""
    result, used_bytes = Selection([]), observed.used_bytes
    for group in groups:
        node = records.node_of(observed.pvs[group[0]])
        items = [
            Item(
                pv=observed.pvs[name], bytes=used_bytes.get(name, 0), is_opted_out=observed.is_opted_out(name)
            )
            for name in group
        ]
        if missing := [item.title for item in items if item.volume not in used_bytes]:
            if node in observed.failures:
                result.problems.append(f"{', '.join(missing)} cannot be moved: {observed.failures[node]}")
                continue
            reason = "cannot be reached" if node not in observed.disks else "has lost the directory"
            result.problems.append(
                f"{', '.join(missing)} cannot be moved, because {node} {reason}. "
                f"To use the last copy, run: kubeforge volumes restore --node {node}"
            )
            continue
        try:
            result.transfers.append(_transfer(observed, items, placement))
        except _NoRoom as error:
            result.problems.append(error.message)
    return result


def plan_switch(observed: Observed, group: Sequence[str], placement: Placement) -> Transfer:
    """Point volumes at the node of `placement`, which has their files already.

    Raises: errors.ConfigError, errors.MachineError.
    """
    transfer = _transfer(observed, [Item(pv=observed.pvs[name], bytes=0) for name in group], placement)
    return msgspec.structs.replace(transfer, uses_present_files=True)


def plan_restores(
    observed: Observed, chosen: Mapping[str, Item], placement: Placement, *, allows_data_loss: bool = False
) -> Selection:
    """Restore each volume in place, or on another node if its own is lost.

    Raises: errors.ConfigError, errors.MachineError.
    """
    result = Selection([])
    for group in observed.groups(chosen):
        items = [chosen[name] for name in group if name in chosen]
        if (node := records.node_of(items[0].pv)) in observed.failures:
            result.problems.append(
                f"{', '.join(item.title for item in items)} cannot be restored: {observed.failures[node]}. "
                "To restore it on another node, power that one off"
            )
            continue
        try:
            if observed.is_lost(node):
                result.transfers.append(_transfer(observed, items, placement, set(group) - chosen.keys()))
                continue
            present_bytes = sum(observed.used_bytes.get(item.volume, 0) for item in items)
            deletes = placement.reserve_in_place(items, present_bytes, allows_data_loss=allows_data_loss)
            transfer = _transfer(observed, items, None)
            result.transfers.append(msgspec.structs.replace(transfer, deletes_present_files=deletes))
        except _NoRoom as error:
            result.problems.append(error.message)
    return result


def switch_command(pv: Object, node: str) -> str:
    claim = records.claim_of(pv)
    return f"kubeforge volumes move {claim if claim.name else meta.name_of(pv)} --to {node}"


def describe(transfers: Sequence[Transfer], observed: Observed, now: datetime.datetime) -> Iterator[str]:
    """Yield what the transfers do to data and pods."""
    for transfer in transfers:
        source, target = transfer.source, transfer.target
        for item in transfer.items:
            size = format_size(item.bytes)
            if transfer.uses_present_files:
                yield f"switch {item.title} from {source} to the files that {target} already has"
                yield "  their age   is unknown; compare them with: kubeforge volumes copies"
                continue
            if item.copy is None:
                yield f"move {item.title} ({size}) from {source} to {target}"
                continue
            age = listing.format_age(now - item.copy.time)
            yield f"restore {item.title} ({size}) on {target} from copy {item.copy.id[:8]}"
            yield f"  copy        {listing.summarize(item.copy)}"
            if source:
                yield f"  data lost   the writes of the last {age}"
            for node in observed.other_holders(item.volume) if source else ():
                command = switch_command(item.pv, node)
                yield f"  not used    the files on {node}, which may be newer; to use them, run: {command}"
            yield from (f"  not used    {alternative}" for alternative in item.alternatives)
            if observed.has_files(source, item.volume) and transfer.deletes_present_files:
                yield f"  data lost   the present files on {source}, to make room for the copy"
            elif observed.has_files(source, item.volume):
                yield f"  data kept   the present files, as replaced-{item.volume}-TIME on {source}"
        if transfer.stops:
            yield f"  stops       {', '.join(transfer.stops)}"
        if transfer.bare_pods:
            yield f"  deletes     {', '.join(transfer.bare_pods)}, which no controller recreates"
        if transfer.stops and not transfer.is_source_lost:
            is_read = transfer.is_move or transfer.deletes_present_files
            read_bytes = sum(item.bytes for item in transfer.items) if is_read else 0
            seconds = datetime.timedelta(seconds=_SWITCH_SECONDS + read_bytes / _BYTES_PER_SECOND)
            yield f"  downtime    about {listing.format_age(seconds)}, plus the pods' own restart"
    for node in sorted({transfer.target for transfer in transfers if not observed.is_ready(transfer.target)}):
        yield f"{node} is not ready, so the pods of these volumes cannot start until it is repaired."
    for node in sorted({transfer.source for transfer in transfers if transfer.is_source_lost}):
        yield f"{node} must be powered off. If it is only cut off, its pods keep writing to their old files."
