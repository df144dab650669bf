"""Finds the add-ons whose namespace or PVCs are gone, and the backups that have them."""

import shlex
from collections.abc import Collection

import msgspec

from control_plane.api import meta, resources
from control_plane.client import rest
from kubeforge import errors
from kubeforge.addons import applied_records, release_secrets
from kubeforge.backups.partial import finding, model, references
from kubeforge.inventory.model import Inventory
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
        meta.name_of(it) for it in (await api.list(resources.NAMESPACES)).items if not meta.is_deleting(it)
    }
    claims = {
        meta.key_of(it)
        for it in (await api.list(resources.PERSISTENT_VOLUME_CLAIMS, metadata_only=True)).items
    }
    stateful_sets = {meta.key_of(it): it for it in (await api.list(resources.STATEFUL_SETS)).items}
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
    """Return the gaps that a backup can fill. Backups are read only if there is a gap."""
    losses, problems = list[Loss](), list[str]()
    try:
        files = finding.newest_first(inventory, state, problems.append) if gaps else []
    except errors.KubeforgeError as error:
        files, problems = [], [error.message]
    for gap in gaps:
        failures = list(problems)
        for file in files:
            try:
                if loss := _loss_in(finding.read(inventory, state, file, gap.namespace), gap):
                    losses.append(loss)
                    break
            except errors.KubeforgeError as error:
                failures.append(error.message)
        else:
            if failures and not (gap.claims or gap.stateful_sets or gap.is_unfinished):
                text = (
                    f"{_namespace_is_gone(gap)}, and a backup that cannot be read may have it ({failures[0]})"
                )
                losses.append(Loss(text, f"kubeforge restore --namespace {gap.namespace}", has_data=True))
    return losses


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
