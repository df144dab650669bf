"""Strategies for the core group, except Pods and Services.

Source: kubernetes/kubernetes pkg/registry/core/*/strategy.go.
"""

import hashlib
from datetime import UTC, datetime

import msgspec

from control_plane.api import meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import core as defaults
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.registry.validation import (
    config_maps_and_secrets,
    events,
    nodes,
    persistent_volumes,
    quotas,
    workloads,
)
from control_plane.apiserver.registry.validation import core as validation
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage import watch_index

_NOT_SUPPORTED = "field label not supported: {}"


def _copy_old_field(new: Object, old: Object, field: str) -> None:
    if field in old:
        new[field] = old[field]
    else:
        new.pop(field, None)


# ---- namespaces


def prepare_namespace_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"phase": "Active"}
    spec = obj["spec"] = dict(obj.get("spec") or {})
    finalizers = list(spec.get("finalizers") or ())
    if "kubernetes" not in finalizers:
        finalizers.append("kubernetes")
    spec["finalizers"] = finalizers
    _set_name_label(obj)


def prepare_namespace_update(context: RequestContext, new: Object, old: Object) -> None:
    spec, old_spec = dict(new.get("spec") or {}), old.get("spec") or {}
    _copy_old_field(spec, old_spec, "finalizers")
    new["spec"] = spec
    _set_name_label(new)


def _set_name_label(obj: Object) -> None:
    """Sets the namespace's name label, now that a generated name is known."""
    metadata = obj["metadata"]
    labels = metadata.get("labels") or {}
    if labels.get("kubernetes.io/metadata.name") != metadata.get("name"):
        metadata["labels"] = {**labels, "kubernetes.io/metadata.name": metadata.get("name")}


def namespace_selectable_fields(obj: Object) -> dict[str, str]:
    return {
        "status.phase": (obj.get("status") or {}).get("phase") or "",
        "name": meta.name_of(obj),
    }


# ---- limit ranges


def prepare_limit_range_create(context: RequestContext, obj: Object) -> None:
    """Generates a name for an unnamed LimitRange."""
    if not obj["metadata"].get("name"):
        obj["metadata"]["name"] = meta.new_uid()


# ---- service accounts


def _strip_secret_references(obj: Object) -> None:
    """Keeps only the name in each Secret reference."""
    if obj.get("secrets"):
        obj["secrets"] = [{"name": item["name"]} if item.get("name") else {} for item in obj["secrets"]]


def prepare_service_account_create(context: RequestContext, obj: Object) -> None:
    _strip_secret_references(obj)


def prepare_service_account_update(context: RequestContext, new: Object, old: Object) -> None:
    _strip_secret_references(new)


# ---- nodes


def _drop_field(obj: Object, part: str, field: str) -> None:
    if field in (obj.get(part) or {}):
        obj[part] = {key: value for key, value in obj[part].items() if key != field}


def prepare_node_create(context: RequestContext, obj: Object) -> None:
    """Drops the fields of the removed dynamic kubelet configuration feature."""
    _drop_field(obj, "spec", "configSource")
    _drop_field(obj, "status", "config")


def prepare_node_update(context: RequestContext, new: Object, old: Object) -> None:
    if (old.get("spec") or {}).get("configSource") is None:
        _drop_field(new, "spec", "configSource")


def prepare_node_status_update(context: RequestContext, new: Object, old: Object) -> None:
    if (old.get("status") or {}).get("config") is None:
        _drop_field(new, "status", "config")


def node_selectable_fields(obj: Object) -> dict[str, str]:
    unschedulable_text = "true" if (obj.get("spec") or {}).get("unschedulable") else "false"
    return {
        "spec.unschedulable": unschedulable_text,
        watch_index.SIGNIFICANT_FIELDS_DIGEST: _hash_significant_node_fields(obj),
    }


def _hash_significant_node_fields(node: Object) -> str:
    """Hashes a Node without its routine changes: heartbeats, images, volumes and the TTL annotation."""
    metadata = _omit_fields(node.get("metadata"), "resourceVersion", "managedFields")
    metadata["annotations"] = _omit_fields(metadata.get("annotations"), "node.alpha.kubernetes.io/ttl")
    status = _omit_fields(node.get("status"), "images", "volumesInUse", "volumesAttached")
    status["conditions"] = [
        _omit_fields(condition, "lastHeartbeatTime") for condition in status.get("conditions") or ()
    ]
    text = msgspec.json.encode((metadata, node.get("spec"), status), order="sorted")
    return hashlib.blake2b(text, digest_size=16).hexdigest()


def _omit_fields(part: Object | None, *fields: str) -> Object:
    return {key: value for key, value in (part or {}).items() if key not in fields}


# ---- events


def event_selectable_fields(obj: Object) -> dict[str, str]:
    involved_object, source = obj.get("involvedObject") or {}, obj.get("source") or {}
    result = {f"involvedObject.{name}": involved_object.get(name) or "" for name in _INVOLVED_OBJECT_FIELDS}
    component = source.get("component") or obj.get("reportingComponent") or ""
    result["reason"] = obj.get("reason") or ""
    result["reportingComponent"] = obj.get("reportingComponent") or ""
    result["reportingController"] = result["reportingComponent"]
    result["source"] = component
    result["type"] = obj.get("type") or ""
    for name in _INVOLVED_OBJECT_FIELDS:
        result[f"regarding.{name}"] = result[f"involvedObject.{name}"]
    return result


_INVOLVED_OBJECT_FIELDS = ("kind", "namespace", "name", "uid", "apiVersion", "resourceVersion", "fieldPath")


# ---- the rest


def _now_timestamp() -> str:
    return meta.format_time(datetime.now(UTC))


def prepare_pv_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"phase": "Pending", "lastPhaseTransitionTime": _now_timestamp()}


def prepare_pv_status_update(context: RequestContext, new: Object, old: Object) -> None:
    """Sets ``lastPhaseTransitionTime`` on a phase change, unless the client has updated it."""
    status, old_status = new.get("status") or {}, old.get("status") or {}
    transition_time, old_transition_time = (
        status.get("lastPhaseTransitionTime"),
        old_status.get("lastPhaseTransitionTime"),
    )
    if status.get("phase") != old_status.get("phase"):
        if transition_time is None or transition_time == old_transition_time:
            new["status"] = {**status, "lastPhaseTransitionTime": _now_timestamp()}
    elif transition_time is None and old_transition_time is not None:
        new["status"] = {**status, "lastPhaseTransitionTime": old_transition_time}


_DATA_SOURCES = ("dataSource", "dataSourceRef")
_SNAPSHOT = ("snapshot.storage.k8s.io", "VolumeSnapshot")


def _drop_unsupported_source(spec: Object) -> None:
    """Drops alpha cross-namespace sources, and a ``dataSource`` that is not a PVC or snapshot.

    Source: DropDisabledFields, EnforceDataSourceBackwardsCompatibility (KEP 1495).
    """
    if (spec.get("dataSourceRef") or {}).get("namespace"):
        del spec["dataSourceRef"]
    source = spec.get("dataSource")
    if source is None or spec.get("dataSourceRef") is not None:
        return
    if (source.get("apiGroup") or "", source.get("kind")) not in (("", "PersistentVolumeClaim"), _SNAPSHOT):
        del spec["dataSource"]


def prepare_pvc_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"phase": "Pending"}
    spec = obj["spec"]
    _drop_unsupported_source(spec)
    _sync_data_sources(spec)


def _sync_data_sources(spec: Object) -> None:
    """Keeps ``dataSource`` and ``dataSourceRef`` in sync for clients that know only one.

    Source: NormalizeDataSources.
    """
    source, reference = spec.get("dataSource"), spec.get("dataSourceRef")
    if source is not None and reference is None:
        spec["dataSourceRef"] = dict(source)
    elif reference is not None and source is None:
        spec["dataSource"] = {key: value for key, value in reference.items() if key != "namespace"}


def prepare_pvc_update(context: RequestContext, new: Object, old: Object) -> None:
    old_spec = old.get("spec") or {}
    spec = new["spec"] = dict(new.get("spec") or {})
    if old_spec.get("dataSource") is None and old_spec.get("dataSourceRef") is None:
        _drop_unsupported_source(spec)
    _sync_data_sources(spec)
    # A PVC from before `dataSourceRef` has only one of the two fields. Completing it is not a change.
    synced_old_spec = dict(old_spec)
    _sync_data_sources(synced_old_spec)
    if all(spec.get(field) == synced_old_spec.get(field) for field in _DATA_SOURCES):
        for field in _DATA_SOURCES:
            _copy_old_field(spec, old_spec, field)


def _replication_controller_selectable_fields(obj: Object) -> dict[str, str]:
    return {"status.replicas": str((obj.get("status") or {}).get("replicas") or 0)}


def prepare_replication_controller_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"replicas": 0}


def secret_selectable_fields(obj: Object) -> dict[str, str]:
    return {"type": obj.get("type") or ""}


STRATEGIES = {
    ("", "configmaps"): Strategy(
        validate=config_maps_and_secrets.validate_config_map,
        validate_update=config_maps_and_secrets.validate_config_map_update,
    ),
    ("", "secrets"): Strategy(
        default=defaults.default_secret,
        validate=config_maps_and_secrets.validate_secret,
        validate_update=config_maps_and_secrets.validate_secret_update,
        fields=secret_selectable_fields,
        fields_read=("type",),
        field_names=frozenset(("type",)),
        field_error=_NOT_SUPPORTED,
    ),
    ("", "serviceaccounts"): Strategy(
        prepare_create=(prepare_service_account_create,), prepare_update=(prepare_service_account_update,)
    ),
    ("", "namespaces"): Strategy(
        default=defaults.default_namespace,
        prepare_create=(prepare_namespace_create,),
        prepare_update=(prepare_namespace_update,),
        validate=validation.validate_namespace,
        validate_status=validation.validate_namespace_status_update,
        check_name=validation_names.name_is_dns_label,
        fields=namespace_selectable_fields,
        field_names=frozenset(("status.phase", "name")),
        field_error=_NOT_SUPPORTED,
    ),
    ("", "nodes"): Strategy(
        default=defaults.default_node,
        prepare_create=(prepare_node_create,),
        prepare_update=(prepare_node_update,),
        prepare_status=(prepare_node_status_update,),
        validate=nodes.validate_node,
        validate_update=nodes.validate_node_update,
        with_reassigned_addresses=nodes.with_reassigned_addresses,
        validate_status=nodes.validate_node_status_update,
        keeps_status_on_create=True,
        fields=node_selectable_fields,
        field_names=frozenset(("spec.unschedulable",)),
        field_error=_NOT_SUPPORTED,
    ),
    ("", "events"): Strategy(
        default=defaults.default_event,
        validate_request=events.validate_event_request,
        create_on_update=True,
        policy="Unsupported",
        fields=event_selectable_fields,
        field_names=frozenset(
            (
                *(f"involvedObject.{name}" for name in _INVOLVED_OBJECT_FIELDS),
                *(f"regarding.{name}" for name in _INVOLVED_OBJECT_FIELDS),
                "reason",
                "reportingComponent",
                "reportingController",
                "source",
                "type",
            )
        ),
        field_error=_NOT_SUPPORTED,
    ),
    ("", "limitranges"): Strategy(
        default=defaults.default_limit_range,
        prepare_create=(prepare_limit_range_create,),
        validate=quotas.validate_limit_range,
        validate_update=lambda new, old: quotas.validate_limit_range(new),
        create_on_update=True,
    ),
    ("", "resourcequotas"): Strategy(
        default=defaults.default_resource_quota,
        validate=quotas.validate_resource_quota,
        validate_update=quotas.validate_resource_quota_update,
    ),
    ("", "persistentvolumes"): Strategy(
        default=defaults.default_persistent_volume,
        prepare_create=(prepare_pv_create,),
        validate=persistent_volumes.validate_persistent_volume,
        validate_update=persistent_volumes.validate_persistent_volume_update,
        prepare_status=(prepare_pv_status_update,),
    ),
    ("", "persistentvolumeclaims"): Strategy(
        default=defaults.default_pvc,
        prepare_create=(prepare_pvc_create,),
        prepare_update=(prepare_pvc_update,),
        validate=persistent_volumes.validate_pvc,
        validate_update=persistent_volumes.validate_pvc_update,
        validate_status=persistent_volumes.validate_pvc_status_update,
    ),
    ("", "endpoints"): Strategy(
        default=defaults.default_endpoints,
        validate=validation.validate_endpoints,
        validate_update=lambda new, old: validation.validate_endpoints(new),
        create_on_update=True,
    ),
    ("", "replicationcontrollers"): Strategy(
        check_name=validation_names.validate_long_name,
        default=defaults.default_replication_controller,
        prepare_create=(prepare_replication_controller_create,),
        validate=validation.validate_replication_controller,
        validate_update=lambda new, old: validation.validate_replication_controller(new),
        validate_status=workloads.validate_replica_set_status_update,
        generation=True,
        policy="Orphan",
        fields=_replication_controller_selectable_fields,
        field_names=frozenset(("status.replicas",)),
        field_error=_NOT_SUPPORTED,
    ),
}
