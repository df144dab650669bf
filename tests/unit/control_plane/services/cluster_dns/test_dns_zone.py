"""The cluster's DNS zone: which names exist, and their records."""

from typing import Any

import pytest

from control_plane.api.meta import labels_of, namespace_of
from control_plane.services.cluster_dns.zone import (
    SERVICE_NAME,
    Sources,
    Zone,
    address_from_reverse_name,
    endpoints_of,
)


def service(name: str, **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "default"}, "spec": spec}


SERVICES = {
    "web": service(
        "web",
        clusterIP="10.96.0.7",
        clusterIPs=["10.96.0.7", "fd00::7"],
        ports=[{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "q", "port": 53, "protocol": "UDP"}],
    ),
    "db": service("db", clusterIP="None", clusterIPs=["None"], ports=[{"name": "sql", "port": 5432}]),
    "empty": service("empty", clusterIP="None", clusterIPs=["None"]),
    "ext": service("ext", type="ExternalName", externalName="www.example.com"),
}


def endpoint(ip: str, *, ready: bool = True, hostname: str = "") -> dict[str, Any]:
    base: dict[str, Any] = {"addresses": [ip], "conditions": {"ready": ready}}
    return {**base, "hostname": hostname} if hostname else base


SLICES = [
    {
        "metadata": {"name": "db-1", "namespace": "default", "labels": {SERVICE_NAME: "db"}},
        "ports": [{"name": "sql", "port": 5432, "protocol": "TCP"}],
        "endpoints": [
            endpoint("10.244.0.5", hostname="db-0"),
            endpoint("10.244.0.6"),
            endpoint("10.244.0.9", ready=False),
        ],
    }
]


@pytest.fixture
def zone() -> Zone:
    def services_by_ip(ip: str) -> list[dict[str, Any]]:
        return [item for item in SERVICES.values() if ip in item["spec"].get("clusterIPs", ())]

    def slices_by_ip(ip: str) -> list[dict[str, Any]]:
        return [item for item in SLICES if any(entry.ip == ip for entry in endpoints_of([item]))]

    return Zone(
        "cluster.local",
        Sources(
            service=lambda namespace, name: SERVICES.get(name) if namespace == "default" else None,
            services_by_ip=services_by_ip,
            slices=lambda namespace, name: [
                item
                for item in SLICES
                if (namespace_of(item), labels_of(item)[SERVICE_NAME]) == (namespace, name)
            ],
            slices_by_ip=slices_by_ip,
            namespace_exists=lambda name: name == "default",
        ),
        ["10.96.0.10"],
    )


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        pytest.param("web.default.svc", "A", ["10.96.0.7"], id="cluster-ip"),
        pytest.param("web.default.svc", "AAAA", ["fd00::7"], id="second-family"),
        pytest.param("web.default.svc", "MX", [], id="no-such-type"),
        pytest.param("db.default.svc", "A", ["10.244.0.5", "10.244.0.6"], id="headless"),
        pytest.param("db.default.svc", "AAAA", [], id="headless-other-family"),
        pytest.param("empty.default.svc", "A", None, id="headless-without-endpoints"),
        pytest.param("db-0.db.default.svc", "A", ["10.244.0.5"], id="hostname"),
        pytest.param("10-244-0-6.db.default.svc", "A", ["10.244.0.6"], id="dashed-endpoint"),
        pytest.param("10-244-0-9.db.default.svc", "A", None, id="not-ready"),
        pytest.param(
            "_http._tcp.web.default.svc", "SRV", ["0 100 80 web.default.svc.cluster.local."], id="srv"
        ),
        pytest.param("_http._udp.web.default.svc", "SRV", None, id="srv-other-protocol"),
        pytest.param("_http._tcp.web.default.svc", "A", [], id="srv-name-has-no-address"),
        pytest.param(
            "_sql._tcp.db.default.svc",
            "SRV",
            [
                "0 100 5432 10-244-0-6.db.default.svc.cluster.local.",
                "0 100 5432 db-0.db.default.svc.cluster.local.",
            ],
            id="srv-headless",
        ),
        pytest.param("ext.default.svc", "A", ["www.example.com."], id="external-name"),
        pytest.param("10-244-3-4.default.pod", "A", ["10.244.3.4"], id="pod"),
        pytest.param("10-244-3-4.nowhere.pod", "A", None, id="pod-in-no-namespace"),
        pytest.param("not-an-ip.default.pod", "A", None, id="pod-name"),
        pytest.param("nope.default.svc", "A", None, id="no-such-service"),
        pytest.param("web.nowhere.svc", "A", None, id="no-such-namespace"),
        pytest.param("default.svc", "A", [], id="namespace"),
        pytest.param("nowhere.svc", "A", None, id="unknown-namespace"),
        pytest.param("svc", "A", [], id="svc"),
        pytest.param("www.example.com.default.svc", "A", None, id="search-path-leftover"),
        pytest.param("ns.dns", "A", ["10.96.0.10"], id="name-server"),
        pytest.param("dns-version", "TXT", ['"1.1.0"'], id="version"),
    ],
)
def test_cluster_zone_returns_expected_records(
    zone: Zone, name: str, kind: str, expected: list[str] | None
) -> None:
    """None means NXDOMAIN, and an empty list means a name without records of that type."""
    answer = zone.lookup(f"{name}.cluster.local.", kind)
    assert answer.exists is (expected is not None)
    assert sorted(record.value for record in answer.records) == sorted(expected or [])


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        pytest.param("7.0.96.10.in-addr.arpa.", ["web.default.svc.cluster.local."], id="cluster-ip"),
        pytest.param("5.0.244.10.in-addr.arpa.", ["db-0.db.default.svc.cluster.local."], id="endpoint"),
        pytest.param("1.2.0.192.in-addr.arpa.", None, id="not-ours"),
        pytest.param("7.0.96.in-addr.arpa.", None, id="not-an-address"),
    ],
)
def test_reverse_lookups_return_expected_ptr_records(
    zone: Zone, name: str, expected: list[str] | None
) -> None:
    answer = zone.lookup_ptr(name)
    assert (None if answer is None else [record.value for record in answer.records]) == expected


def test_ipv6_reverse_name_is_parsed_to_address() -> None:
    nibbles = ".".join(reversed("fd00" + "0" * 27 + "7"))
    assert address_from_reverse_name(f"{nibbles}.ip6.arpa.") == "fd00::7"


def test_srv_answers_carry_the_addresses_of_their_targets(zone: Zone) -> None:
    answer = zone.lookup("_sql._tcp.db.default.svc.cluster.local.", "SRV")
    assert {(item.name, item.value) for item in answer.additional} == {
        ("db-0.db.default.svc.cluster.local.", "10.244.0.5"),
        ("10-244-0-6.db.default.svc.cluster.local.", "10.244.0.6"),
    }
    answer = zone.lookup("_http._tcp.web.default.svc.cluster.local.", "SRV")
    assert {item.value for item in answer.additional} == {"10.96.0.7", "fd00::7"}
