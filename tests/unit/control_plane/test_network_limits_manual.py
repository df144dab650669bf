"""docs/limits.md lists the limits of the gateway, cluster DNS, NetworkPolicies and kube-proxy."""

import importlib
import re
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    "package", ["lib.gateway", "services.cluster_dns", "node.network.policy", "node.kube_proxy"]
)
def test_limits_doc_lists_every_network_limit_with_its_value(package: str) -> None:
    manual = (Path(__file__).parents[3] / "docs/limits.md").read_text()
    units = {"": 1, " s": 1, " KiB": 1 << 10, " MiB": 1 << 20}
    rows = re.findall(
        r"^\|[^|]+\| ([\d,]+)( s| KiB| MiB|)(?: \|[^|]+)?<!--`([A-Z_]+)`--> \|$", manual, re.MULTILINE
    )
    documented = {(name, int(number.replace(",", "")) * units[unit]) for number, unit, name in rows}
    table = vars(importlib.import_module(f"control_plane.{package}.limits"))
    assert {(name, value) for name, value in table.items() if name.isupper()} <= documented
