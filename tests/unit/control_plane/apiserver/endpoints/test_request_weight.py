"""The sizes of a request's body and of the stored object decide where its steps run."""

import json
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import bodies


@pytest.mark.parametrize(
    ("value", "weights"),
    [
        pytest.param([{"a": 1}] * 100, ["light", "light", "light"], id="small"),
        pytest.param("x" * 40_000, ["paced", "paced", "heavy"], id="long"),
        pytest.param("x" * 140_000, ["heavy", "heavy", "heavy"], id="very-long"),
        pytest.param(["x" * 10] * 1400, ["paced", "paced", "heavy"], id="1400-items"),
        pytest.param(["x" * 10] * 3000, ["paced", "heavy", "heavy"], id="3000-items"),
        pytest.param(["x" * 10] * 5000, ["heavy", "heavy", "heavy"], id="5000-items"),
        pytest.param([{"a": "x" * 50}] * 400, ["paced", "heavy", "heavy"], id="400-objects"),
        pytest.param([{"a": "x" * 50}] * 600, ["heavy", "heavy", "heavy"], id="600-objects"),
    ],
)
@pytest.mark.parametrize("is_stored", [False, True])
async def test_request_weight_follows_size_and_resource(
    value: Any, weights: list[str], is_stored: bool
) -> None:
    data = json.dumps({"spec": value}).encode()

    async def read(limit: int) -> bytes:
        return b"{}" if is_stored else data

    request: Any = SimpleNamespace(read=read, headers={})
    entry = SimpleNamespace(data=data) if is_stored else None
    for resource, weight in zip(("things", "endpointslices", "pods"), weights, strict=True):
        info = SimpleNamespace(group="", resource=resource)
        context: Any = SimpleNamespace(user=SimpleNamespace(name="a"), info=info)
        target: Any = SimpleNamespace(custom=resource == "things", cached_entry=lambda _: entry)
        offloading.begin_request()
        await bodies.read(request, context, target)
        assert offloading.is_request_heavy() == (weight == "heavy"), resource
        assert offloading.is_request_light() == (weight == "light"), resource
