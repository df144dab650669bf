"""Device selectors: upstream's compilation results and cost estimates."""

import pytest

from control_plane.lib.cel import devices
from control_plane.lib.cel.environment import Environment
from control_plane.lib.cel.errors import CompileError

_OWN = 'device.attributes["dra.example.com"]'
_TEN = "[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]"


@pytest.mark.parametrize(
    ("expression", "cost"),
    [
        ('device.driver == ""', 2),
        ('"no-such-domain" in device.attributes', 3),
        ("device.allowMultipleAllocations == true", 3),
        (f"{_OWN}.name", 4),
        (f'{_OWN}["name"]', 4),
        (f"{_OWN}.name > 0", 5),
        (f"{_OWN}.names.size() == 2", 6),
        (f'{_OWN}.name.isGreaterThan(semver("0.0.1"))', 6),
        (f"{_OWN}.a && {_OWN}.b && {_OWN}.c", 12),
        (f"cel.bind(dra, {_OWN}, dra.name)", 15),
        (f'{_OWN}.services.matches("[^a]?sym")', 18),
        (f'{_OWN}.services.split("example").size() >= 2', 19),
        (f"1 in {_OWN}.names", 68),
        (f'{_OWN}.exists_one(x, x == "services")', 133),
        ('device.attributes.exists_one(x, x == "dra.example.com")', 164),
        ('device.capacity["dra.example.com"].name.isGreaterThan(quantity("1Ki"))', 6),
    ],
)
def test_device_selector_cost_estimate_matches_upstream(expression: str, cost: int) -> None:
    assert devices.compile_selector(expression).cost_estimate.max == cost


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("1", "must evaluate to bool or the unknown type, not int"),
        ("?!", "compilation failed: ERROR: <input>:1:1: Syntax error"),
        (f"{_OWN}.ids.exists(id, id == 1)", "expression of type 'any' cannot be range of a comprehension"),
        (f'{_OWN}.attr.includes("fish")', "undeclared reference to 'includes'"),
        ("device.color == 1", "undefined field 'color'"),
    ],
)
def test_invalid_device_selector_gives_upstream_error(expression: str, text: str) -> None:
    with pytest.raises(CompileError) as raised:
        devices.compile_selector(expression)
    assert text in str(raised.value)


def test_too_expensive_device_selector_is_rejected() -> None:
    expression = "int('1'.find('[0-9]*')) < 100"
    for number in range(7):
        expression = f"{_TEN}.all(v{number}, {expression})"
    with pytest.raises(devices.TooComplex):
        devices.compile_selector(expression)


def test_cel_bind_is_available_only_in_device_selectors() -> None:
    with pytest.raises(CompileError, match="undeclared reference to 'bind'"):
        Environment.kubernetes_base_environment().compile("cel.bind(a, 1, a == 1)")
