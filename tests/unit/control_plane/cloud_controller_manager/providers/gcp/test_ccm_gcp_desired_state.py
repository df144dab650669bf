"""The Google Cloud configuration from a Service and gce.conf, and the options rejected by name."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.gcp import config, load_balancer_spec
from control_plane.component_base.flags import UsageError

PORT = {"port": 80, "nodePort": 30080}
TYPE = "networking.gke.io/load-balancer-type"


def service(*ports: dict[str, Any], annotations: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    metadata = {"name": "web", "namespace": "shop", "uid": "12345678-1234-1234-1234-123456789012"}
    return {
        "metadata": {**metadata, "annotations": annotations or {}},
        "spec": {"ports": list(ports) or [PORT], **spec},
    }


@pytest.mark.parametrize(
    ("annotations", "spec", "scheme"),
    [
        pytest.param({}, {}, "EXTERNAL", id="by default"),
        pytest.param({TYPE: "Internal"}, {}, "INTERNAL", id="by annotation"),
        pytest.param({"cloud.google.com/load-balancer-type": "internal"}, {}, "INTERNAL", id="of old"),
        pytest.param(
            {TYPE: "Internal"},
            {"loadBalancerClass": load_balancer_spec.EXTERNAL_CLASS},
            "EXTERNAL",
            id="class wins",
        ),
        pytest.param({}, {"loadBalancerClass": load_balancer_spec.INTERNAL_CLASS}, "INTERNAL", id="by class"),
    ],
)
def test_load_balancer_scheme_comes_from_class_or_annotation(
    annotations: dict[str, str], spec: dict[str, Any], scheme: str
) -> None:
    assert load_balancer_spec.read(service(annotations=annotations, **spec)).scheme == scheme


@pytest.mark.parametrize(
    ("count", "annotations", "expected"),
    [
        (5, {}, {"ports": ["8000", "8001", "8002", "8003", "8004"]}),
        (6, {}, {"portRange": "8000-8005"}),
        (6, {TYPE: "Internal"}, {"allPorts": True}),
    ],
)
def test_forwarding_rule_lists_at_most_five_ports(
    count: int, annotations: dict[str, str], expected: dict[str, Any]
) -> None:
    ports = [{"port": 8000 + number, "nodePort": 30000 + number} for number in range(count)]
    rule = load_balancer_spec.read(service(*ports, annotations=annotations)).forwarding_rule(
        "TCP", "192.0.2.1", "b"
    )
    assert {key: rule[key] for key in ("ports", "portRange", "allPorts") if key in rule} == expected


def test_health_check_uses_kube_proxy_or_health_check_node_port() -> None:
    assert load_balancer_spec.read(service()).health_check()["httpHealthCheck"]["port"] == 10256
    local = load_balancer_spec.read(service(externalTrafficPolicy="Local", healthCheckNodePort=31000))
    assert local.health_check()["httpHealthCheck"] == {"port": 31000, "requestPath": "/healthz"}
    (_, checkers) = local.firewall_rules("n", "192.0.2.1", ["t"])
    assert checkers["allowed"] == [{"IPProtocol": "tcp", "ports": ["31000"]}]


def test_source_ranges_including_any_address_collapse_to_it() -> None:
    balancer_spec = load_balancer_spec.read(service(loadBalancerSourceRanges=["192.0.2.0/24", "0.0.0.0/0"]))
    assert balancer_spec.firewall_rules("n", "192.0.2.1", ["t"])[0]["sourceRanges"] == ["0.0.0.0/0"]


def test_node_tags_come_from_config_or_longest_instance_name_prefix() -> None:
    instance = {"name": "prod-node-1", "tags": {"items": ["prod", "prod-node", "http"]}}
    assert load_balancer_spec.node_network_tags([instance], ("mine",), "") == ["mine"]
    assert load_balancer_spec.node_network_tags([instance], (), "prod") == ["prod-node"]
    with pytest.raises(CloudError, match="instance prod-node-1 has no tag"):
        load_balancer_spec.node_network_tags([{"name": "prod-node-1"}], (), "")
    with pytest.raises(CloudError, match="set node-tags"):
        load_balancer_spec.node_network_tags([instance], (), "other")


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"annotations": {TYPE: "Sideways"}}, "neither Internal nor External"),
        ({"annotations": {"networking.gke.io/weighted-load-balancing": "x"}}, "weighted.* is not supported"),
        ({"annotations": {"cloud.google.com/l4-rbs": "disabled"}}, "target pools are not created"),
        ({"annotations": {"cloud.google.com/network-tier": "Gold"}}, 'unsupported network tier: "Gold"'),
        ({"ipFamilies": ["IPv6"]}, "IPv6 addresses are not supported"),
        ({"sessionAffinity": "Other"}, "unsupported load balancer affinity"),
        ({"loadBalancerSourceRanges": ["x"]}, "loadBalancerSourceRanges"),
        ({"ports": [{**PORT, "protocol": "SCTP"}]}, "not SCTP"),
    ],
)
def test_unsupported_service_settings_are_rejected(changes: dict[str, Any], problem: str) -> None:
    with pytest.raises(CloudError, match=problem):
        load_balancer_spec.read(service(**{"annotations": None, **changes}))


def test_upstream_gce_conf_is_parsed(tmp_path: Path) -> None:
    path = tmp_path / "gce.conf"
    path.write_text(
        '[Global]\nproject-id = "p"\nlocal-zone=europe-west3-a\nnode-tags = a\nnode-tags = b\n'
        "multizone = true\ntoken-url = nil\n; a comment\n"
    )
    loaded = config.load(str(path))
    assert (loaded.project, loaded.node_tags, loaded.region) == ("p", ("a", "b"), "europe-west3")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("[global]\ncolour = blue\n", "colour in .global. is not supported"),
        ("[other]\n", "section .other. is not supported"),
        ("project-id = p\n", "line 1 is neither"),
        ("[global]\nmultizone = false\n", "multizone = false is not supported, only true"),
        ("[global]\ntoken-url = https://example.com\n", "only nil"),
        ("[global]\nlocal-zone = here\n", "here is not a zone"),
    ],
)
def test_invalid_cloud_config_file_is_rejected(tmp_path: Path, text: str, problem: str) -> None:
    path = tmp_path / "gce.conf"
    path.write_text(text)
    with pytest.raises(UsageError, match=problem):
        config.load(str(path))
