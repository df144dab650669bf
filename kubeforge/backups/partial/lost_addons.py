"""Finds the add-ons whose namespace or PVCs are gone, and the backups that have them."""

import contextlib
import hashlib
import os
import shlex
from collections.abc import Collection
from pathlib import Path

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import __version__, api_lists, errors, paths
from kubeforge.addons import applied_records, release_secrets
from kubeforge.backups.partial import finding, model, references
from kubeforge.inventory.model import Inventory
from kubeforge.state import local as states
from kubeforge.state.local import ClusterState


class Gap(msgspec.Struct, frozen=True):
    """An add-on lacks its namespace, or else some `claims` or `stateful_sets`. `present` are the PVCs.

    If its last run `is_unfinished`, it may never have had them.
    """

    addon: str
    namespace: str
    claims: frozenset[str] = frozenset()
    stateful_sets: frozenset[str] = frozenset()
    present: frozenset[str] = frozenset()
    is_unfinished: bool = False


class Loss(msgspec.Struct, frozen=True):
    """What is gone, and how to get it back. If it `has_data`, `up` would replace that with nothing."""

    text: str
    command: str
    has_data: bool

    def __str__(self) -> str:
        return f"{self.text[0].upper()}{self.text[1:]}. Restore it with: {self.command}"


async def find_gaps(api: rest.Client, names: Collection[str]) -> list[Gap]:
    """Look at the add-ons of these names that were installed before."""
    installed = [it for it in (await applied_records.read(api)).values() if it.name in names] if names else []
    if not installed:
        return []
    namespaces = {
        meta.name_of(it)
        async for it in api_lists.each(api, resources.NAMESPACES, metadata_only=True)
        if not meta.is_deleting(it)
    }
    gaps = []
    for record in installed:
        keys = {(key.kind, meta.ObjectKey(key.namespace, key.name)) for key in record.objects}
        own = (record.namespace or "default") if record.chart else ""
        for release in (await release_secrets.list_revisions(api, record.name, own))[:1] if own else ():
            keys |= {
                (it["kind"], meta.ObjectKey(meta.namespace_of(it) or own, meta.name_of(it)))
                for it in release.manifests
            }
        needed = {key for kind, key in keys if kind == "PersistentVolumeClaim"}
        sets = {key for kind, key in keys if kind == "StatefulSet"}
        claims, stateful_sets = set[meta.ObjectKey](), dict[meta.ObjectKey, Object]()
        for namespace in sorted({key.namespace for key in needed | sets} & namespaces):
            pvcs = await api.list(resources.PERSISTENT_VOLUME_CLAIMS, namespace, metadata_only=True)
            claims.update(map(meta.key_of, pvcs.items))
            for item in (await api.list(resources.STATEFUL_SETS, namespace)).items:
                stateful_sets[meta.key_of(item)] = item
        for key in sets & stateful_sets.keys():
            needed |= {meta.ObjectKey(key.namespace, name) for name in references.claims(stateful_sets[key])}
        for namespace in sorted({own, *(key.namespace for _, key in keys)} - {""}):
            lacking, gone, present = (
                frozenset(key.name for key in group if key.namespace == namespace)
                for group in (needed - claims, sets - stateful_sets.keys(), claims)
            )
            if namespace not in namespaces:
                gaps.append(Gap(record.name, namespace, is_unfinished=record.unfinished))
            elif lacking or gone:
                gaps.append(Gap(record.name, namespace, lacking, gone, present))
    return gaps


def find_losses(inventory: Inventory, state: ClusterState, gaps: Collection[Gap]) -> list[Loss]:
    """Return the gaps that a backup can fill. A backup is read only for a gap that is new to it."""
    if not gaps:
        return []
    losses, problems, misses = dict[Gap, Loss](), list[str](), _Misses(state)
    try:
        files = finding.newest_first(inventory, state, problems.append)
    except errors.KubeforgeError as error:
        files, problems = [], [error.message]
    failures = {gap: list(problems) for gap in gaps}
    for file in files:
        unread = misses.unknown(file, [gap for gap in gaps if gap not in losses])
        if not unread:
            continue
        try:
            with finding.opened(inventory, state, file) as read_namespace:
                for gap, digest in list(unread.items()):
                    if loss := _loss_in(saved := read_namespace(gap.namespace), gap):
                        losses[gap] = loss
                    elif not saved.unreadable:
                        misses.digests.add(digest)
                    del unread[gap]
        except errors.KubeforgeError as error:
            for gap in unread:
                failures[gap].append(error.message)
    misses.save()
    for gap, reasons in failures.items():
        if reasons and not (gap in losses or gap.claims or gap.stateful_sets or gap.is_unfinished):
            text = f"{_namespace_is_gone(gap)}, and a backup that cannot be read may have it ({reasons[0]})"
            losses[gap] = Loss(text, f"kubeforge restore --namespace {gap.namespace}", has_data=True)
    return [losses[gap] for gap in gaps if gap in losses]


class _Misses:
    """Remembers in the user's cache which backups cannot fill which gaps.

    A scheduled backup never changes. A manual one can be overwritten, so a local file's time and size count.
    """

    def __init__(self, state: ClusterState) -> None:
        name = f"{hashlib.sha256(_read_if_present(state.pki_dir / 'ca.crt')).hexdigest()}.misses"
        self._path = paths.cache_root() / "backups" / name
        self._earlier, self.digests = set(_read_if_present(self._path).split()), set[bytes]()

    def unknown(self, file: str, gaps: Collection[Gap]) -> dict[Gap, bytes]:
        """Return the gaps that a backup may be able to fill, each with the digest that says it cannot."""
        version = (os.path.getmtime(file), os.path.getsize(file)) if os.path.isfile(file) else ()
        questions = {
            gap: msgspec.json.encode((__version__, file, version, gap), order="sorted") for gap in gaps
        }
        digests = {gap: hashlib.sha256(text).hexdigest().encode() for gap, text in questions.items()}
        self.digests |= self._earlier.intersection(digests.values())
        return {gap: digest for gap, digest in digests.items() if digest not in self._earlier}

    def save(self) -> None:
        """Forget the gaps and backups that are gone."""
        if self.digests != self._earlier:
            with contextlib.suppress(OSError):
                states.write_atomic(self._path, b"\n".join(sorted(self.digests)))


def _read_if_present(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        return path.read_bytes()
    return b""


def _namespace_is_gone(gap: Gap) -> str:
    return f"the namespace {gap.namespace} of the add-on {gap.addon} is gone"


def _loss_in(saved: model.Saved, gap: Gap) -> Loss | None:
    if any(finding.lacks(saved, model.Request(namespace=gap.namespace, target=gap.namespace))):
        return None
    objects, command = saved.objects.items(), ["kubeforge", "restore", "--namespace", gap.namespace]
    claims = {
        key.name
        for key, obj in objects
        if model.kind_of(key) == model.PVC and obj["spec"].get("volumeName") and not meta.is_deleting(obj)
    }
    if not (gap.claims or gap.stateful_sets):
        text = f"{_namespace_is_gone(gap)}, and a backup has it"
        return Loss(text, shlex.join(command), has_data=bool(claims))
    sets = [obj for key, obj in objects if key.kind == "StatefulSet" and key.name in gap.stateful_sets]
    needed = gap.claims.union(*map(references.claims, sets)) - gap.present
    if not (lost := sorted(claims & needed)):
        return None
    text = f"PVC {gap.namespace}/{', '.join(lost)} of the add-on {gap.addon} is gone, and a backup has it"
    return Loss(text, shlex.join([*command, *(f"pvc/{name}" for name in lost)]), has_data=True)
