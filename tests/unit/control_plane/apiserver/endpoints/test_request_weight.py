"""The sizes of a request's body and of the stored object decide where its steps run."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import bodies


@pytest.mark.parametrize(
    ("value", "weight"),
    [
        pytest.param([{"a": 1}] * 100, "light", id="small"),
        pytest.param("x" * 40_000, "paced", id="long"),
        pytest.param("x" * 140_000, "heavy", id="very-long"),
        pytest.param([12_345] * 3000, "paced", id="many-items"),
        pytest.param([12_345] * 5000, "heavy", id="very-many-items"),
        pytest.param([{"a": "x" * 50}] * 400, "paced", id="many-objects"),
        pytest.param([{"a": "x" * 50}] * 600, "heavy", id="very-many-objects"),
    ],
)
@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize("group", ["apps", "admissionregistration.k8s.io"])
async def test_request_weight_follows_size(value: Any, weight: str, is_stored: bool, group: str) -> None:
    data = json.dumps({"spec": value}).encode()

    async def read(limit: int) -> bytes:
        return b"{}" if is_stored else data

    request: Any = SimpleNamespace(read=read, headers={})
    context: Any = SimpleNamespace(user=SimpleNamespace(name="a"), info=SimpleNamespace(group=group))
    target: Any = SimpleNamespace(cached_entry=lambda _: SimpleNamespace(data=data) if is_stored else None)
    await bodies.read(request, context, target)
    actual = (
        "heavy" if offloading.is_request_heavy() else "light" if offloading.is_request_light() else "paced"
    )
    # Compiling the CEL expressions in such objects is one long step.
    assert actual == ("heavy" if weight == "paced" and group != "apps" else weight)
