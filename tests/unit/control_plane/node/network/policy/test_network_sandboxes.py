"""Which pod owns each address on a node, based on the container runtime's files."""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.node.network.policy.sandboxes import Sandbox, Sandboxes, newest_sandbox_by_address, parse

WEB = ObjectKey("shop", "web")


def cni_cache_record(address: str, *, interface: str = "eth0", **arguments: str) -> bytes:
    content: dict[str, Any] = {
        "kind": "cniCacheV1",
        "ifName": interface,
        "cniArgs": [[f"K8S_POD_{name.upper()}", value] for name, value in arguments.items()] or None,
        "result": {"ips": [{"address": f"{address}/24", "gateway": "10.244.1.1"}], "dns": {}},
    }
    return json.dumps(content).encode()


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        pytest.param(
            cni_cache_record("10.244.1.5", namespace="shop", name="web", uid="u"),
            Sandbox(("10.244.1.5",), WEB, "u"),
            id="pod",
        ),
        pytest.param(cni_cache_record("10.244.1.5"), Sandbox(("10.244.1.5",), None), id="no-pod"),
        pytest.param(cni_cache_record("127.0.0.1", interface="lo", name="web"), None, id="loopback"),
    ],
)
def test_cni_cache_record_is_parsed_into_addresses_and_pod(data: bytes, expected: Sandbox | None) -> None:
    assert parse(data) == expected


def test_newest_sandbox_owns_reused_pod_ip() -> None:
    old, new = Sandbox(("10.244.1.5",), WEB, "old", 1.0), Sandbox(("10.244.1.5",), WEB, "new", 2.0)
    assert newest_sandbox_by_address([new, old]) == {"10.244.1.5": new}


def test_only_pod_ips_with_changed_sandbox_are_reported(tmp_path: Path) -> None:
    notified: list[set[str]] = []
    sandboxes = Sandboxes(str(tmp_path), notified.append)
    (tmp_path / "a").write_bytes(cni_cache_record("10.244.1.5", namespace="shop", name="web"))
    (tmp_path / "half-written").write_bytes(b'{"kind": ')
    sandboxes.read()
    (tmp_path / "half-written").write_bytes(cni_cache_record("10.244.1.6"))
    sandboxes.read()
    sandboxes.read()
    (tmp_path / "a").unlink()
    sandboxes.read()
    assert notified == [{"10.244.1.5"}, {"10.244.1.6"}, {"10.244.1.5"}]
