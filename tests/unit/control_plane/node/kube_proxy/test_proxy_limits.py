"""The entries that kube-proxy programs for one Service and for one namespace are limited."""

from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy import limits, service_cidr_routes


def test_service_over_namespace_rule_limit_waits_for_capacity() -> None:
    budget = limits.Budget()
    *first, last = (ObjectKey("shop", name) for name in "abcd")
    for key in (*first, *first):
        assert budget.admit(key, limits.SERVICE_ENTRIES) == ("", set())
    assert "namespace" in budget.admit(last, 1)[0]
    assert budget.admit(ObjectKey("bank", "a"), 1) == ("", set())
    assert budget.admit(first[0], 0) == ("", {last})
    assert budget.admit(last, 1) == ("", set())


def test_overlapping_service_cidrs_are_merged() -> None:
    objects = [{"spec": {"cidrs": ["10.96.0.0/12", "fd00::/112"]}}, {"spec": {"cidrs": ["10.96.1.0/24"]}}]
    assert service_cidr_routes.merged_cidrs(objects, ipv6=False) == ("10.96.0.0/12",)
    assert service_cidr_routes.merged_cidrs(objects, ipv6=True) == ("fd00::/112",)
