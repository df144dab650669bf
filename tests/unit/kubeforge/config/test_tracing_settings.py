"""The `tracing` setting."""

import json
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.inventory import load, model


def with_endpoint(directory: Path, endpoint: str) -> model.Inventory:
    groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
    content = {"all": {"vars": {"kubeforge": {"tracing": {"endpoint": endpoint}}}, "children": groups}}
    (directory / "cluster.yml").write_text(json.dumps(content))
    return load.load(directory / "cluster.yml")


@pytest.mark.parametrize("endpoint", ["", "localhost:4317", "192.0.2.20:4317", "[2001:db8::20]:4317"])
def test_endpoint_brings_the_tracing_libraries(tmp_path: Path, endpoint: str) -> None:
    assert with_endpoint(tmp_path, endpoint).node_extras == (("tracing",) if endpoint else ())


@pytest.mark.parametrize(
    "endpoint", ["collector", "http://collector:4317", "collector:0", "a b:1", "2001:db8::20:4317", "[a]:1"]
)
def test_invalid_tracing_endpoint_is_rejected(tmp_path: Path, endpoint: str) -> None:
    with pytest.raises(errors.ConfigError, match=r"tracing\.endpoint.*write it like"):
        with_endpoint(tmp_path, endpoint)
