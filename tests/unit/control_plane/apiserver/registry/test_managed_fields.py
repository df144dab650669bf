"""Managed fields over sequences of writes: invariants of ownership, and what each write records."""

import asyncio
import copy
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.api import meta
from control_plane.api.errors import StatusError
from control_plane.api.structured import fieldset, schema, types, update
from control_plane.apiserver.registry import managed_entries, managed_fields, reset_fields, scale_fields
from control_plane.lib.clock import FakeClock

KIND = meta.GroupVersionKind("example.com", "v1", "Thing")
ITEM = {
    "type": "object",
    "properties": {"name": {"type": "string"}, "a": {"type": "integer"}, "b": {"type": "integer"}},
}
OF = schema.from_openapi(
    {
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "properties": {
                    "x": {"type": "integer"},
                    "set": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
                    "list": {"type": "array", "items": {"type": "integer"}},
                    "map": {"type": "object", "additionalProperties": {"type": "string"}},
                    "items": {
                        "type": "array",
                        "items": ITEM,
                        "x-kubernetes-list-type": "map",
                        "x-kubernetes-list-map-keys": ["name"],
                    },
                },
            }
        },
    }
)  # fmt: skip
NUMBERS = st.integers(0, 2)
TEXTS = st.sampled_from(("p", "q", "r"))
ITEM_FIELDS = st.fixed_dictionaries({}, optional={"a": NUMBERS, "b": NUMBERS})
ITEMS = st.dictionaries(TEXTS, ITEM_FIELDS, min_size=1, max_size=3).map(
    lambda by_name: [{"name": name, **item} for name, item in by_name.items()]
)
#: Maps and lists that are stated are not empty: an emptied map leaves null, which only decoding tidies up.
SPECS = st.fixed_dictionaries(
    {"x": NUMBERS},
    optional={
        "set": st.lists(TEXTS, unique=True, min_size=1, max_size=3),
        "list": st.lists(NUMBERS, max_size=2),
        "map": st.dictionaries(TEXTS, TEXTS, min_size=1, max_size=3),
        "items": ITEMS,
    },
)
WRITES = st.lists(
    st.tuples(st.sampled_from(("apply", "force", "update")), st.sampled_from(("m1", "m2", "m3")), SPECS),
    min_size=1,
    max_size=8,
)


def field_manager(clock: FakeClock | None = None, subresource: str = "") -> managed_fields.FieldManager:
    return managed_fields.FieldManager(
        KIND, lambda: OF, update.SingleVersionConverter(), clock or FakeClock(), subresource=subresource
    )


def custom_object(spec: dict[str, Any], **metadata: Any) -> dict[str, Any]:
    return {
        "apiVersion": "example.com/v1",
        "kind": "Thing",
        "metadata": {"name": "t", **metadata},
        "spec": copy.deepcopy(spec),
    }


async def apply_config(
    fields: managed_fields.FieldManager, live: Any, config: Any, name: str, force: bool = False
) -> Any:
    """The object with its managed fields."""
    obj, entries = await fields.apply(live, config, name, force)
    metadata = dict(obj["metadata"])
    managed_entries.set_managed_fields(metadata, entries)
    return {**obj, "metadata": metadata}


def run(work: Any) -> Any:
    return asyncio.run(work)


def field_sets_by_manager(obj: Any) -> dict[tuple[str, str], Any]:
    return {
        (entry["manager"], entry["operation"]): entry["fieldsV1"]
        for entry in obj["metadata"].get("managedFields", ())
    }


async def write(fields: managed_fields.FieldManager, live: Any, kind: str, name: str, spec: Any) -> Any:
    if kind == "update":
        new = custom_object(spec)
        if live is not None:
            new["metadata"] = dict(live["metadata"])
        await fields.update(live, new, name)
        return new
    return without_nulls(await apply_config(fields, live, custom_object(spec), name, kind == "force"))


def without_nulls(value: Any) -> Any:
    """Removes nulls, as decoding does for a map that an apply has emptied."""
    if isinstance(value, dict):
        return {name: without_nulls(item) for name, item in value.items() if item is not None}
    return value


@settings(max_examples=150, deadline=None)
@given(WRITES)
def test_field_ownership_invariants_hold_for_any_write_sequence(
    writes: list[tuple[str, str, dict[str, Any]]],
) -> None:
    async def check() -> None:
        fields, live = field_manager(), None
        for kind, name, spec in writes:
            before = copy.deepcopy(live)
            try:
                new = await write(fields, live, kind, name, spec)
            except StatusError as error:
                assert (kind, error.code) == ("apply", 409)
                assert live == before
                continue
            assert live == before, "the live object is not changed"
            by_manager = field_sets_by_manager(new)
            if kind != "update":
                config_fields = OF.to_field_set({"spec": spec}, False) or {}
                assert by_manager.get((name, "Apply"), {}) == config_fields
                if by_manager:
                    repeated = await write(fields, new, kind, name, spec)
                    assert repeated == new, "applying twice is applying once"
            elif before is not None:
                different = OF.compare({"spec": before.get("spec")}, {"spec": new["spec"]})
                changed = fieldset.union(different.added or {}, different.modified or {})
                own_fields = by_manager.get((name, "Update"), {})
                if before["metadata"].get("managedFields"):
                    assert not fieldset.difference(changed, own_fields), "who changes a field owns it"
                    for key, their_fields in by_manager.items():
                        if key != (name, "Update"):
                            assert not fieldset.intersection(their_fields, changed), "and nobody else does"
            live = new

    run(check())


JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-3, 3) | st.floats(allow_nan=False) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=12,
)
NAMES = st.sampled_from(("spec", "metadata", "x", "set", "list", "map", "items", "name", "managedFields"))
SHAPED = st.recursive(
    JSON, lambda inner: st.dictionaries(NAMES, inner, max_size=4) | st.lists(inner, max_size=3), max_leaves=15
)


@settings(max_examples=150, deadline=None)
@given(st.dictionaries(NAMES, SHAPED, max_size=3))
def test_fuzzed_apply_configuration_is_applied_or_cleanly_rejected(config: dict[str, Any]) -> None:
    async def check() -> None:
        fields = field_manager()
        live = await apply_config(
            fields, None, custom_object({"x": 1, "items": [{"name": "p", "a": 1}]}), "m1", False
        )
        body = {**config, "apiVersion": "example.com/v1", "kind": "Thing"}
        try:
            await apply_config(fields, live, body, "m2", True)
        except StatusError as error:
            # What does not fit the schema is refused with 500, as upstream does.
            assert error.code == 400 or error.message.startswith("failed to create typed patch object")

    run(check())


@settings(max_examples=150, deadline=None)
@given(SHAPED, SHAPED)
def test_schema_mismatch_causes_no_internal_error_in_field_manager(old: Any, new: Any) -> None:
    async def check() -> None:
        fields = field_manager()
        live = custom_object({"x": 1})
        await fields.update(None, live, "m1")
        second = {**custom_object({}, uid="u"), "spec": old}
        await fields.update(live, second, "m2")
        third = {**custom_object({}), "spec": new}
        await fields.update(second, third, "m3")
        await fields.update(None, {**custom_object({}), "spec": new}, "m1")

    run(check())


@settings(max_examples=100, deadline=None)
@given(SHAPED)
def test_fuzzed_client_managed_fields_cause_no_internal_error(entries: Any) -> None:
    async def check() -> None:
        fields = field_manager()
        live = await apply_config(fields, None, custom_object({"x": 1}), "m1", False)
        entry_list = entries if isinstance(entries, list) else [entries]
        entry_list = [entry for entry in entry_list if isinstance(entry, dict)]
        new = custom_object({"x": 2}, managedFields=entry_list)
        await fields.update(live, new, "m2")
        managed_entries.validate(new["metadata"].get("managedFields"))

    run(check())


def test_too_deeply_nested_object_is_rejected_or_keeps_its_managed_fields() -> None:
    free = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    object_type = schema.from_openapi({"type": "object", "properties": {"spec": free}})
    deep: dict[str, Any] = {}
    for _ in range(2000):
        deep = {"a": deep}

    async def check() -> None:
        fields = managed_fields.FieldManager(
            KIND, lambda: object_type, update.SingleVersionConverter(), FakeClock()
        )
        live = custom_object({"x": 1})
        await fields.update(None, live, "m1")
        with pytest.raises(StatusError, match="exceeded max depth"):
            await fields.apply(live, {**custom_object({}), "spec": deep}, "m2", False)
        new = {**custom_object({}), "spec": deep}
        await fields.update(live, new, "m2")
        assert new["metadata"]["managedFields"] == live["metadata"]["managedFields"]

    run(check())


def test_managed_fields_time_changes_only_with_field_set_or_object() -> None:
    async def check() -> None:
        clock = FakeClock()
        fields = field_manager(clock)
        first = await apply_config(fields, None, custom_object({"x": 1}), "m1", False)
        await clock.advance(60)
        assert await apply_config(fields, first, custom_object({"x": 1}), "m1", False) == first
        unchanged = copy.deepcopy(first)
        await fields.update(first, unchanged, "m2")
        assert unchanged == first
        second = await apply_config(fields, first, custom_object({"x": 2}), "m1", False)
        assert second["metadata"]["managedFields"][0]["time"] == "2026-01-01T00:01:00Z"
        # Coming to share what is there already changes no object: upstream records no time for it.
        shared = await apply_config(fields, second, custom_object({"x": 2}), "m2", False)
        assert [entry.get("time") for entry in shared["metadata"]["managedFields"]] == [
            None,
            "2026-01-01T00:01:00Z",
        ]

    run(check())


@pytest.mark.parametrize(("value", "time"), [(1, "2026-01-01T00:00:00Z"), (True, "2026-01-01T00:01:00Z")])
async def test_repeated_apply_changes_the_time_only_if_the_json_differs(value: Any, time: str) -> None:
    """In Python, `1 == True`."""
    clock = FakeClock()
    free = schema.from_openapi({"type": "object", "x-kubernetes-preserve-unknown-fields": True})
    fields = managed_fields.FieldManager(KIND, lambda: free, update.SingleVersionConverter(), clock)
    first = await apply_config(fields, None, custom_object({"list": [1]}), "m1", False)
    await clock.advance(60)
    second = await apply_config(fields, first, custom_object({"list": [value]}), "m1", False)
    assert second["metadata"]["managedFields"][0]["time"] == time


def test_managed_fields_timestamp_only_changes_are_reverted() -> None:
    entry = {
        "manager": "m",
        "operation": "Update",
        "apiVersion": "v1",
        "fieldsType": "FieldsV1",
        "fieldsV1": {},
    }
    old = custom_object({"x": 1}, managedFields=[{**entry, "time": "2026-01-01T00:00:00Z"}])
    new = custom_object({"x": 1}, managedFields=[{**entry, "time": "2026-01-01T00:00:09Z"}])
    managed_entries.revert_timestamp_only_changes(new, old)
    assert new == old
    changed = custom_object({"x": 2}, managedFields=[{**entry, "time": "2026-01-01T00:00:09Z"}])
    managed_entries.revert_timestamp_only_changes(changed, old)
    assert changed["metadata"]["managedFields"][0]["time"] == "2026-01-01T00:00:09Z"


def test_managed_fields_of_removed_api_version_are_dropped() -> None:
    async def check() -> None:
        fields = field_manager()
        live = await apply_config(fields, None, custom_object({"x": 1}), "m1", False)
        entry = live["metadata"]["managedFields"][0]
        old = {**entry, "manager": "old", "apiVersion": "example.com/v0"}
        live["metadata"]["managedFields"] = [entry, old]
        new = custom_object({"x": 2})
        await fields.update(live, new, "m2")
        assert set(field_sets_by_manager(new)) == {("m2", "Update")}

    run(check())


def test_managed_fields_corrupted_by_admission_are_restored_with_warning() -> None:
    before = [
        {
            "manager": "m",
            "operation": "Update",
            "apiVersion": "v1",
            "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {}},
        }
    ]
    obj = custom_object({}, managedFields=[{**before[0], "operation": "Eat"}])
    warnings: list[str] = []
    managed_entries.restore_if_invalid_after_admission(obj, before, warnings)
    assert obj["metadata"]["managedFields"] == before
    assert warnings == [
        managed_entries.INVALID_AFTER_ADMISSION.format("operation must be `Apply` or `Update`")
    ]


@pytest.mark.parametrize(
    ("option", "agent", "name"),
    [
        ("mine", "kubectl/v1.32", "mine"),
        ("", "kubectl/v1.32 (linux/amd64)", "kubectl"),
        ("", "curl", "curl"),
        ("", "a\x00b/1", "ab"),
        ("", "x" * 200, "x" * 128),
    ],
)
def test_field_manager_comes_from_option_or_user_agent(option: str, agent: str, name: str) -> None:
    assert managed_fields.manager_name(option, agent) == name


@pytest.mark.parametrize(
    ("resource", "subresource", "left"),
    [
        pytest.param(("", "pods"), "", {"f:metadata", "f:spec"}, id="pod"),
        pytest.param(("", "pods"), "status", {"f:metadata", "f:status"}, id="pod-status"),
        pytest.param(("storage.k8s.io", "volumeattachments"), "status", {"f:status"}, id="attachment-status"),
        pytest.param(("certificates.k8s.io", "certificatesigningrequests"), "", {"f:metadata"}, id="csr"),
        pytest.param(("", "pods"), "ephemeralcontainers", {"f:spec"}, id="ephemeral"),
    ],
)
def test_reset_fields_exclude_what_subresource_cannot_change(
    resource: tuple[str, str], subresource: str, left: set[str]
) -> None:
    fields = {
        "f:metadata": {"f:labels": {"f:a": {}}},
        "f:spec": {"f:nodeName": {}, "f:ephemeralContainers": {'k:{"name":"d"}': {}}},
        "f:status": {"f:phase": {}},
    }
    reset = reset_fields.reset_fields_filter(*resource, subresource, True)
    assert reset is not None
    assert set(reset(fields)) == left


@pytest.mark.parametrize(
    ("group", "resource", "owns_metadata"),
    [
        ("apiextensions.k8s.io", "customresourcedefinitions", True),
        ("example.com", "things", False),
        ("networking.k8s.io", "things", False),
    ],
)
def test_status_update_owns_metadata_of_crd_but_not_of_custom_resource(
    group: str, resource: str, owns_metadata: bool
) -> None:
    reset = reset_fields.reset_fields_filter(group, resource, "status", True)
    assert reset is not None
    assert bool(reset({"f:metadata": {"f:labels": {"f:a": {}}}})) is owns_metadata


def test_pod_resize_manages_only_container_resources() -> None:
    reset = reset_fields.reset_fields_filter("", "pods", "resize", True)
    container = {".": {}, "f:name": {}, "f:resources": {"f:limits": {"f:cpu": {}}}}
    assert reset is not None
    assert reset({"f:spec": {"f:containers": {'k:{"name":"c"}': container}, "f:nodeName": {}}}) == {
        "f:spec": {"f:containers": {'k:{"name":"c"}': {".": {}, "f:resources": {"f:limits": {"f:cpu": {}}}}}}
    }


def test_replicas_ownership_moves_between_object_and_scale() -> None:
    paths = {"apps/v1": ("f:spec", "f:replicas"), "apps/v1beta1": None}
    spec_fields = {"f:spec": {"f:replicas": {}, "f:selector": {}}}
    entry = {
        "manager": "m",
        "operation": "Apply",
        "apiVersion": "apps/v1",
        "fieldsType": "FieldsV1",
        "fieldsV1": spec_fields,
    }
    (scale,) = scale_fields.to_scale_managed_fields([entry], paths)
    assert (scale["apiVersion"], scale["fieldsV1"]) == ("autoscaling/v1", {"f:spec": {"f:replicas": {}}})
    assert scale_fields.to_parent_managed_fields([entry], [scale], "apps/v1", paths) == [entry]
    hpa_entry = {**scale, "manager": "hpa", "operation": "Update", "subresource": "scale"}
    parent = scale_fields.to_parent_managed_fields([entry], [hpa_entry], "apps/v1", paths)
    assert field_sets_by_manager({"metadata": {"managedFields": parent}}) == {
        ("m", "Apply"): {"f:spec": {"f:selector": {}}},
        ("hpa", "Update"): {"f:spec": {"f:replicas": {}}},
    }
    assert scale_fields.replicas_path(".spec.size") == ("f:spec", "f:size")


def test_managed_fields_json_comparison_distinguishes_true_from_1() -> None:
    assert types.is_json_equal({"a": [1, {"b": 2}]}, {"a": [1, {"b": 2}]})
    assert not types.is_json_equal({"a": [1, {"b": 1}]}, {"a": [1, {"b": True}]})


def test_implicit_zero_values_have_no_field_manager() -> None:
    """The expected values are responses from upstream 1.37.1."""

    def managed_field_set(group: str, kind: str, obj: meta.Object) -> dict[str, Any]:
        gvk = meta.GroupVersionKind(group, "v1", kind)
        built_in = schema.builtin_type(gvk)
        assert built_in is not None
        fields = managed_fields.FieldManager(
            gvk, lambda: built_in, update.SingleVersionConverter(), FakeClock()
        )
        run(fields.update(None, obj, "me"))
        entries = obj["metadata"].get("managedFields") or [{"fieldsV1": {}}]
        return dict(entries[0]["fieldsV1"])

    event = {"metadata": {}, "reason": "R", "firstTimestamp": None, "reportingComponent": ""}
    assert managed_field_set("", "Event", event) == {"f:reason": {}}
    address = {"metadata": {}, "spec": {"parentRef": {"name": "s"}}}
    assert managed_field_set("networking.k8s.io", "IPAddress", address) == {
        "f:spec": {"f:parentRef": {".": {}, "f:name": {}}}
    }
    stateful = {"metadata": {}, "spec": {"serviceName": "", "replicas": 1}}
    assert managed_field_set("apps", "StatefulSet", stateful) == {"f:spec": {"f:replicas": {}}}
