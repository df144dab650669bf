"""The functions for resource quantities.

Source: k8s.io/apiserver/pkg/cel/library/quantity.go.
"""

from fractions import Fraction
from typing import Final

from control_plane.api import quantity
from control_plane.lib.cel import functions, types, values
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.types import BOOL, DOUBLE, INT, STRING

QUANTITY: Final = types.Type("struct", "kubernetes.Quantity")


class Quantity(values.Opaque):
    """A resource quantity, held as an exact fraction."""

    __slots__ = ("amount",)
    cel_type = QUANTITY

    def __init__(self, amount: Fraction) -> None:
        self.amount = amount

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Quantity) and self.amount == other.amount

    def __hash__(self) -> int:
        return hash(self.amount)


def _string_to_quantity(text: str) -> Quantity:
    try:
        return Quantity(Fraction(quantity.parse(text)))
    except ValueError as error:
        raise EvaluationError(str(error)) from None


def _is_quantity(text: str) -> bool:
    try:
        quantity.parse(text)
    except ValueError:
        return False
    return True


def _is_integer(value: Quantity) -> bool:
    return value.amount.denominator == 1 and -(2**63) <= value.amount < 2**63


def _as_integer(value: Quantity) -> int:
    if not _is_integer(value):
        raise EvaluationError("cannot convert value to integer")
    return int(value.amount)


def _sign(amount: Fraction) -> int:
    return (amount > 0) - (amount < 0)


def register(registry: functions.Registry) -> None:
    functions.PYTHON_TYPES["kubernetes.Quantity"] = Quantity
    registry.types_by_name["kubernetes.Quantity"] = QUANTITY
    add, add_member = registry.add, registry.add_member_function
    add("quantity", "string_to_quantity", (STRING,), QUANTITY, _string_to_quantity)
    add("isQuantity", "is_quantity_string", (STRING,), BOOL, _is_quantity)
    add_member("sign", "quantity_sign", (QUANTITY,), INT, lambda value: _sign(value.amount))
    add_member(
        "isGreaterThan",
        "quantity_is_greater_than",
        (QUANTITY, QUANTITY),
        BOOL,
        lambda a, b: a.amount > b.amount,
    )
    add_member(
        "isLessThan", "quantity_is_less_than", (QUANTITY, QUANTITY), BOOL, lambda a, b: a.amount < b.amount
    )
    add_member(
        "compareTo",
        "quantity_compare_to",
        (QUANTITY, QUANTITY),
        INT,
        lambda a, b: _sign(a.amount - b.amount),
    )
    add_member(
        "asApproximateFloat", "quantity_get_float", (QUANTITY,), DOUBLE, lambda value: float(value.amount)
    )
    add_member("asInteger", "quantity_get_int", (QUANTITY,), INT, _as_integer)
    add_member("isInteger", "quantity_is_integer", (QUANTITY,), BOOL, _is_integer)
    add_member(
        "add", "quantity_add", (QUANTITY, QUANTITY), QUANTITY, lambda a, b: Quantity(a.amount + b.amount)
    )
    add_member("add", "quantity_add_int", (QUANTITY, INT), QUANTITY, lambda a, b: Quantity(a.amount + b))
    add_member(
        "sub", "quantity_sub", (QUANTITY, QUANTITY), QUANTITY, lambda a, b: Quantity(a.amount - b.amount)
    )
    add_member("sub", "quantity_sub_int", (QUANTITY, INT), QUANTITY, lambda a, b: Quantity(a.amount - b))
