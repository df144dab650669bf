"""Reads what the cluster has of a backup's objects, and tries the replacements in a dry run."""

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.addons import kinds
from kubeforge.addons.objects import Key
from kubeforge.backups.partial import adapting, decision, model, writing
from kubeforge.volumes.rebinding import get_or_none


async def read(api: rest.Client, saved: model.Saved, request: model.Request) -> model.Live:
    discovery, objects, unserved = kinds.DiscoveryCache(api), dict[Key, Object](), set[model.Kind]()
    if namespace := await get_or_none(api, resources.NAMESPACES, request.target):
        objects[model.key_for(model.NAMESPACE, request.namespace)] = namespace
    wanted = {*saved.objects, *decision.needed_cluster_objects(saved, saved.objects.keys(), request)}
    wanted |= {owner for obj in saved.objects.values() for owner in model.owners_of(obj)}
    by_kind = dict[model.Kind, list[Key]]()
    for key in sorted(wanted):
        by_kind.setdefault(model.kind_of(key), []).append(key)
    by_kind.pop(model.NAMESPACE, None)
    for kind, keys in by_kind.items():
        sample = next((saved.objects[key] for key in keys if key in saved.objects), None)
        if not (resource := await writing.resource_for(discovery, keys[0], sample)):
            unserved.add(kind)
        elif not resource.namespaced:
            objects |= {
                key: obj for key in keys if (obj := await writing.get_referenced(api, resource, key.name))
            }
        elif namespace:
            found = (await api.list(resource, request.target)).items
            objects |= {model.key_for(kind, meta.name_of(obj)): obj for obj in found}
    pvs = (await api.list(resources.PERSISTENT_VOLUMES)).items if model.PVC in by_kind else []
    return model.Live(
        namespace=namespace,
        objects=objects,
        pvs={meta.name_of(pv): pv for pv in pvs},
        unserved=frozenset(unserved),
    )


async def try_replacements(api: rest.Client, decided: decision.Decision, live: model.Live) -> None:
    """Find the replacements that the API rejects, and those in which only defaults differ."""
    discovery, writes = kinds.DiscoveryCache(api), list[decision.Write]()
    for write in decided.writes:
        resource = (
            await writing.resource_for(discovery, write.key, write.body)
            if write.action == "replace"
            else None
        )
        if resource:
            present = live.objects[write.key]
            try:
                result = await writing.replace(api, resource, write.body, {"dryRun": "All"})
            except api_errors.StatusError as error:
                if not api_session.is_temporary(error) and not api_errors.is_conflict(error):
                    decided.problems.append(
                        f"{write.key} cannot be replaced, so delete or exclude it: {error.message[:300]}"
                    )
            else:
                if not (fields := tuple(adapting.differences(result, present))):
                    decided.unchanged.append(write.key)
                    continue
                writes.append(msgspec.structs.replace(write, fields=fields))
                continue
        writes.append(write)
    decided.writes = writes
