"""Compiles and evaluates the device selectors of ResourceClaims.

Source: k8s.io/dynamic-resource-allocation/cel/compile.go.
"""

from functools import cache
from typing import Any, Final

from control_plane.api import memo
from control_plane.api import quantity as quantities
from control_plane.api.meta import Object
from control_plane.lib.cel import errors, types, values
from control_plane.lib.cel.environment import Environment, Program
from control_plane.lib.cel.library import quantity, semver
from control_plane.lib.cel.types import Type

COST_LIMIT: Final = 1_000_000
"""The maximum cost of one selector."""
_ENTRIES: Final = 32
"""The maximum number of attributes, and of capacities, per device."""


class TooComplex(Exception):
    """An expression that could cost more than COST_LIMIT."""


def compile_selector(source: str) -> Program:
    """Compiles a selector and checks its result type and cost.

    Raises: errors.CompileError; TooComplex.
    """
    program = selector_environment().compile(source)
    if program.result_type not in (types.BOOL, types.ATTRIBUTE):
        text = f"must evaluate to bool or the unknown type, not {program.result_type}"
        raise errors.CompileError(text, (), "result")
    if program.cost_estimate.max > COST_LIMIT:
        raise TooComplex
    return program


@cache
def selector_environment() -> Environment:
    """Returns the selector environment. It has `cel.bind`, to abbreviate long attribute domains."""
    domain, identifier = (Type("string", max_elements=length) for length in (63, 32))

    def map_type_by_domain(value: Type) -> Type:
        value_map_type = Type("map", "map", (identifier, value), max_elements=_ENTRIES)
        return Type("map", "map", (domain, value_map_type), max_elements=_ENTRIES)

    device = types.object_type(
        "kubernetes.DRADevice",
        {
            "driver": Type("string", max_elements=63),
            "allowMultipleAllocations": Type("bool", max_elements=1),
            "attributes": map_type_by_domain(types.ATTRIBUTE),
            "capacity": map_type_by_domain(quantity.QUANTITY),
        },
    )
    return Environment.kubernetes_base_environment().extend(
        {"device": device}, sized_by=device, bindings=True
    )


@memo.bounded_cache(1000)
def _compile_stored_selector(source: str) -> Program:
    """Compiles a stored selector. The cost estimate is checked only when a selector is written."""
    return selector_environment().compile(source)


def matches_device(source: str, device: Object) -> bool:
    """Evaluates a selector on a device from ``build_device_variable``.

    Raises: errors.CompileError; errors.EvaluationError.
    """
    result = _compile_stored_selector(source).evaluate({"device": device})
    if type(result) is not bool:
        raise errors.EvaluationError("the selector gave something else than true or false")
    return result


def build_device_variable(driver: str, device: Object) -> Object:
    """A device of a ResourceSlice, as expressions see it. Raises: errors.EvaluationError."""
    attributes, capacity = values.Domains(), values.Domains()
    for name, attribute in (device.get("attributes") or {}).items():
        domain, _, identifier = name.rpartition("/")
        attributes.setdefault(domain or driver, {})[identifier] = _attribute_value(attribute)
    for name, item in (device.get("capacity") or {}).items():
        domain, _, identifier = name.rpartition("/")
        amount = quantity.Quantity(quantities.parse(item["value"]))
        capacity.setdefault(domain or driver, {})[identifier] = amount
    is_shareable = bool(device.get("allowMultipleAllocations"))
    return {
        "driver": driver,
        "allowMultipleAllocations": is_shareable,
        "attributes": attributes,
        "capacity": capacity,
    }


def _attribute_value(attribute: Object) -> Any:
    if not attribute:
        raise errors.EvaluationError("unsupported attribute value")
    ((value_type, value),) = attribute.items()
    return semver.parse(value) if value_type == "version" else value
