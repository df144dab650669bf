"""Strategies for storage, dynamic resource allocation and storage migration.

Source: kubernetes/kubernetes pkg/registry/{storage,resource,storagemigration}/*/strategy.go.
"""

from datetime import UTC, datetime

from control_plane.api import meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import others as defaults
from control_plane.apiserver.registry.strategy import ALL_METADATA, Strategy
from control_plane.apiserver.registry.validation import (
    device_slices,
    device_status,
    devices,
    storage,
    storage_migrations,
)
from control_plane.apiserver.request import RequestContext

_STORAGE = "storage.k8s.io"
_RESOURCE_GROUP = "resource.k8s.io"
_MIGRATION = "storagemigration.k8s.io"


def _resource_slice_selectable_fields(obj: Object) -> dict[str, str]:
    spec = obj.get("spec") or {}
    return {
        "spec.nodeName": spec.get("nodeName") or "",
        "spec.driver": spec.get("driver") or "",
        "spec.pool.name": (spec.get("pool") or {}).get("name") or "",
    }


def _prepare_volume_attachment_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {"attached": False}


def _increment_driver_generation(context: RequestContext, new: Object, old: Object) -> None:
    """Increments a CSIDriver's generation, which starts unset, when its spec changes."""
    if new.get("spec") != old.get("spec"):
        new["metadata"]["generation"] = meta.next_generation(old["metadata"].get("generation"))


def _drop_released_devices(context: RequestContext, new: Object, old: Object) -> None:
    """Drops the status of the devices that an update deallocates, because older clients do not know it."""
    status = new.get("status") or {}
    if not status.get("devices"):
        return
    released_devices = _allocated_devices(old) - _allocated_devices(new)
    remaining_devices = [device for device in status["devices"] if _device_id(device) not in released_devices]
    new["status"] = {key: value for key, value in status.items() if key != "devices"}
    if remaining_devices:
        new["status"]["devices"] = remaining_devices


def _allocated_devices(claim: Object) -> set[tuple[str, ...]]:
    allocation = (claim.get("status") or {}).get("allocation") or {}
    return set(map(_device_id, (allocation.get("devices") or {}).get("results") or ()))


def _device_id(device: Object) -> tuple[str, ...]:
    return tuple(device.get(field) or "" for field in ("driver", "pool", "device", "shareID"))


def _reset_taint_time_added(context: RequestContext, new: Object, old: Object) -> None:
    """Resets ``timeAdded`` when a taint's effect changes, because tolerations count from then."""
    taint, old_taint = ((obj.get("spec") or {}).get("taint") or {} for obj in (new, old))
    if taint.get("effect") != old_taint.get("effect") and taint.get("timeAdded") == old_taint.get(
        "timeAdded"
    ):
        now = meta.format_time(datetime.now(UTC))
        new["spec"] = {**(new.get("spec") or {}), "taint": {**taint, "timeAdded": now}}


STRATEGIES: dict[tuple[str, str], Strategy] = {
    (_STORAGE, "storageclasses"): Strategy(
        default=defaults.default_storage_class,
        validate=storage.validate_storage_class,
        validate_update=storage.validate_storage_class_update,
    ),
    (_STORAGE, "volumeattributesclasses"): Strategy(
        validate=storage.validate_attributes_class,
        validate_update=storage.validate_attributes_class_update,
    ),
    (_STORAGE, "csidrivers"): Strategy(
        default=defaults.default_csi_driver,
        validate=storage.validate_csi_driver,
        prepare_update=(_increment_driver_generation,),
        validate_update=storage.validate_csi_driver_update,
        unconditional_update=False,
    ),
    (_STORAGE, "csinodes"): Strategy(
        validate=storage.validate_csi_node,
        validate_update=storage.validate_csi_node_update,
        status_keeps=ALL_METADATA,
        unconditional_update=False,
    ),
    (_STORAGE, "csistoragecapacities"): Strategy(
        validate=storage.validate_csi_storage_capacity,
        validate_update=storage.validate_csi_storage_capacity_update,
        unconditional_update=False,
    ),
    (_STORAGE, "volumeattachments"): Strategy(
        prepare_create=(_prepare_volume_attachment_create,),
        validate=storage.validate_attachment_create,
        validate_update=storage.validate_attachment_update,
        validate_status=lambda new, old: storage.validate_attachment(new),
        status_keeps=ALL_METADATA,
        unconditional_update=False,
    ),
    (_RESOURCE_GROUP, "resourceclaims"): Strategy(
        default=defaults.default_resource_claim,
        validate=devices.validate_resource_claim,
        validate_update=devices.validate_resource_claim_update,
        prepare_status=(_drop_released_devices,),
        validate_status=device_status.validate_resource_claim_status_update,
        status_keeps=ALL_METADATA,
    ),
    (_RESOURCE_GROUP, "resourceclaimtemplates"): Strategy(
        default=defaults.default_resource_claim_template,
        validate=devices.validate_resource_claim_template,
        validate_update=devices.validate_resource_claim_template_update,
    ),
    (_RESOURCE_GROUP, "resourceslices"): Strategy(
        default=defaults.default_resource_slice,
        validate=device_slices.validate_resource_slice,
        validate_update=device_slices.validate_resource_slice_update,
        generation=True,
        fields=_resource_slice_selectable_fields,
        field_names=frozenset(("spec.nodeName", "spec.driver", "spec.pool.name")),
        field_error="field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: {}",
    ),
    (_RESOURCE_GROUP, "deviceclasses"): Strategy(
        check_name=validation_names.validate_long_name,
        validate=devices.validate_device_class,
        validate_update=lambda new, old: devices.validate_device_class(new),
        generation=True,
    ),
    (_RESOURCE_GROUP, "devicetaintrules"): Strategy(
        default=defaults.default_device_taint_rule,
        prepare_update=(_reset_taint_time_added,),
        validate=device_slices.validate_taint_rule,
        validate_update=lambda new, old: device_slices.validate_taint_rule(new),
        validate_status=device_slices.validate_taint_rule_status_update,
        unconditional_update=False,
        generation=True,
        status_keeps=ALL_METADATA,
    ),
    (_MIGRATION, "storageversionmigrations"): Strategy(
        validate=storage_migrations.validate_migration,
        validate_update=storage_migrations.validate_migration_update,
        validate_status=storage_migrations.validate_status_update,
        unconditional_update=False,
        generation=True,
        status_keeps=ALL_METADATA,
    ),
}
