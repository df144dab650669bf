"""The CEL language: types, values, errors and costs of several hundred expressions.

language.json has cel-go's results, with the options and cost estimator of Kubernetes 1.37.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.cel import errors, types, values
from control_plane.lib.cel.environment import Environment

_TABLE: list[dict[str, Any]] = json.loads((Path(__file__).parent / "language.json").read_text())
_VARIABLES = {
    "x": types.DYN,
    "i": types.INT,
    "s": types.STRING,
    "l": types.list_of(types.INT),
    "ls": types.list_of(types.STRING),
    "m": types.map_of(types.STRING, types.INT),
    "md": types.map_of(types.STRING, types.DYN),
    "d": types.DOUBLE,
    "b": types.BOOL,
    "u": types.UINT,
}
_BINDINGS: dict[str, Any] = {
    "x": {
        "a": {"b": 1, "c": "str", "l": [1, 2, 3], "n": None, "f": 1.5},
        "s": "hi",
        "e": [],
        "t": True,
    },
    "i": 5,
    "s": "hello wörld",
    "l": [3, 1, 2],
    "ls": ["b", "a", "cc"],
    "m": {"k1": 1, "k2": 2},
    "md": {"a": 1, "b": "two", "c": [1]},
    "d": 2.5,
    "b": True,
    "u": values.Uint(7),
}
_environment = Environment.kubernetes_base_environment().extend(_VARIABLES, bindings=True)


def _to_comparable(value: Any) -> Any:
    if isinstance(value, values.Optional):
        return {"optional": values.to_json(value.value) if value.present else False}
    return values.to_json(value)


@pytest.mark.parametrize("row", [pytest.param(row, id=row["expression"]) for row in _TABLE])
def test_expression_behaves_like_cel_go(row: dict[str, Any]) -> None:
    if "problem" in row:
        with pytest.raises(errors.CompileError) as problem:
            _environment.compile(row["expression"])
        assert problem.value.detail == row["problem"]
        return
    program = _environment.compile(row["expression"])
    assert str(program.result_type) == row["type"]
    if "estimate" in row:
        assert list(program.cost_estimate) == row["estimate"]
    value, error, cost = program.run(_BINDINGS)
    if "error" in row:
        assert str(error) == row["error"]
        return
    assert error is None
    assert _to_comparable(value) == row["value"]
    assert type(_to_comparable(value)) is type(row["value"])
    if "cost" in row:
        assert cost == row["cost"]
