"""When a ServiceCIDR may be deleted."""

import pytest

from control_plane.api.meta import Object
from control_plane.controller_manager.service.cidrs import is_cidr_in_use


def cidr(*texts: str, deleting: bool = False) -> Object:
    deletion = {"deletionTimestamp": "2026-01-01T00:00:00Z"} if deleting else {}
    return {"metadata": {"name": texts[0], **deletion}, "spec": {"cidrs": list(texts)}}


def address(text: str, manager: str = "ipallocator.k8s.io") -> Object:
    return {"metadata": {"name": text, "labels": {"ipaddress.kubernetes.io/managed-by": manager}}}


@pytest.mark.parametrize(
    ("others", "addresses", "needed"),
    [
        pytest.param([], [], False, id="no addresses"),
        pytest.param([], [address("10.1.0.5")], True, id="an address of its own"),
        pytest.param([], [address("fd00::5")], True, id="of the second family"),
        pytest.param([], [address("10.2.0.5")], False, id="an address elsewhere"),
        pytest.param([], [address("10.1.0.5", "somebody")], False, id="not a Service's"),
        pytest.param([cidr("10.0.0.0/8")], [address("10.1.0.5")], False, id="a larger range stays"),
        pytest.param([cidr("10.0.0.0/8", deleting=True)], [address("10.1.0.5")], True, id="both go"),
        pytest.param([cidr("10.1.0.4/30")], [address("10.1.0.4")], True, id="another's network address"),
        pytest.param([cidr("10.1.0.4/30")], [address("10.1.0.7")], True, id="another's broadcast address"),
    ],
)
def test_service_cidr_is_kept_while_ip_address_would_be_orphaned(
    others: list[Object], addresses: list[Object], needed: bool
) -> None:
    assert is_cidr_in_use(cidr("10.1.0.0/16", "fd00::/64", deleting=True), others, addresses) is needed
