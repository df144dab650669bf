"""The maximum cost of CRD validation rules, which decides whether a CRD is accepted.

rule_costs.json has one schema, and upstream's cost estimates for many rules.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.cel import schemas, types
from control_plane.lib.cel.environment import Environment

_TABLE: dict[str, Any] = json.loads((Path(__file__).parent / "rule_costs.json").read_text())
_TYPE = schemas.from_schema(_TABLE["schema"], is_resource_root=True)
assert _TYPE is not None
_environment = Environment.kubernetes_base_environment().extend(
    {"self": _TYPE, "oldSelf": _TYPE}, sized_by=_TYPE
)


@pytest.mark.parametrize(
    ("rule", "cost"), [pytest.param(row["rule"], row["cost"], id=row["rule"]) for row in _TABLE["rules"]]
)
def test_crd_rule_cost_estimate_matches_upstream(rule: str, cost: int) -> None:
    assert _environment.compile(rule, result=types.BOOL).cost_estimate.max == cost
