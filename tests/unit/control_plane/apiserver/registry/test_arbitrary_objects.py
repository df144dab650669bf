"""No object that fits the schema of its kind makes defaults, validation, warnings or printing fail."""

import copy
import json
from datetime import UTC, datetime
from random import Random
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from control_plane.api import codec, schema
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.endpoints import table
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from tests.support.fuzzing import fuzzed, objects_of, values_of_type
from tests.unit.control_plane.apiserver.registry.good_objects import (
    GOOD,
    resource_of,
    strategy_of,
    valid_object,
)

NOW = datetime(2026, 6, 1, tzinfo=UTC)


def run_create_strategy(strategy: Strategy, context: RequestContext, obj: Object) -> None:
    try:
        for prepare in strategy.prepare_create:
            prepare(context, obj)
    except StatusError as error:
        assert error.code < 500
        return
    strategy.validate(obj)
    if strategy.validate_request is not None:
        strategy.validate_request(context, obj, None)
    if strategy.warnings is not None:
        strategy.warnings(obj, None)


def run_update_strategy(strategy: Strategy, context: RequestContext, new: Object, old: Object) -> None:
    try:
        for prepare in strategy.prepare_update:
            prepare(context, new, old)
    except StatusError as error:
        assert error.code < 500
        return
    strategy.validate_update(new, old)
    if strategy.warnings is not None:
        strategy.warnings(new, old)


def run_status_strategy(strategy: Strategy, context: RequestContext, new: Object, old: Object) -> None:
    for prepare in strategy.prepare_status:
        prepare(context, new, old)
    strategy.validate_status(new, old)


def mix_in_random_parts(random: Random, into: Any, other: Any) -> None:
    """Randomly copies some parts of the other object and removes some."""
    if isinstance(into, dict) and isinstance(other, dict):
        for key, value in other.items():
            if isinstance(into.get(key), dict | list) and random.random() < 0.8:
                mix_in_random_parts(random, into[key], value)
            elif random.random() < 0.35:
                into[key] = value
        for key in [key for key in into if random.random() < 0.04]:
            del into[key]
    elif isinstance(into, list) and isinstance(other, list):
        for target_item, source_item in zip(into, other, strict=False):
            mix_in_random_parts(random, target_item, source_item)
        into += other[len(into) :]


@fuzzed
@given(st.data(), st.sampled_from(sorted(GOOD)), st.randoms(use_true_random=False))
def test_strategies_never_crash_on_schema_valid_objects(
    data: st.DataObject, name: str, random: Random
) -> None:
    resource, strategy = resource_of(name), strategy_of(name)
    kind = GroupVersionKind(resource.group, resource.version, resource.kind)
    definition_name = schema.definition_of(kind) or ""
    drawn = data.draw(objects_of(definition_name, 8))
    status = schema.fields_of_definition(definition_name).get("status")
    if status is not None:
        drawn["status"] = data.draw(values_of_type(status.type, 4))
    obj: Object = copy.deepcopy(GOOD[name])
    mix_in_random_parts(random, obj, drawn)
    metadata = obj.get("metadata") if isinstance(obj.get("metadata"), dict) else {}
    obj["metadata"] = {**(metadata or {}), "name": "x", "uid": "u"}
    obj = codec.decode(json.dumps(obj).encode(), kind).obj
    info = RequestInfo(
        is_resource_request=True, path="/", verb="create", group=resource.group, version=resource.version
    )
    context = RequestContext(info=info, user=UserInfo("joe"))

    strategy.default(obj)
    table.to_table(resource, [obj], list_meta=None, now=NOW)
    if strategy.fields is not None:
        strategy.fields(obj)
    run_create_strategy(strategy, context, copy.deepcopy(obj))
    old = valid_object(name)
    before = copy.deepcopy(old)
    run_update_strategy(strategy, context, copy.deepcopy(obj), old)
    run_status_strategy(strategy, context, {**old, "status": obj.get("status") or {}}, old)
    assert old == before, "the old object is only looked at"
