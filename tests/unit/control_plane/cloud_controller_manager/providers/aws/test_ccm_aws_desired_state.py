"""The AWS configuration from a Service and a config file, and the options rejected by name."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.cloud_controller_manager import options, providers
from control_plane.cloud_controller_manager.controllers.node import instance_labels, node_addresses
from control_plane.cloud_controller_manager.controllers.service import describe_service_change, eligible_nodes
from control_plane.cloud_controller_manager.interface import Address, CloudError, Machine
from control_plane.cloud_controller_manager.providers.aws import config, load_balancer_spec, security
from control_plane.component_base.flags import UsageError

PORT = {"port": 80, "nodePort": 30080}


def service(*ports: dict[str, Any], annotations: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    prefixed = {load_balancer_spec.PREFIX + key: value for key, value in (annotations or {}).items()}
    metadata = {"name": "web", "namespace": "shop", "uid": "12345678-1234-1234-1234-123456789012"}
    return {
        "metadata": {**metadata, "annotations": prefixed},
        "spec": {"ports": list(ports) or [PORT], **spec},
    }


def test_one_listener_serves_both_protocols_of_a_port() -> None:
    udp = {**PORT, "protocol": "UDP"}
    (listener,) = load_balancer_spec.read(service(PORT, udp)).listeners
    assert listener.protocol == "TCP_UDP"
    with pytest.raises(CloudError, match="port 80 is listed twice"):
        load_balancer_spec.read(service(PORT, {**udp, "nodePort": 30081}))


def test_health_checks_follow_the_traffic_policy_and_annotations() -> None:
    assert load_balancer_spec.read(service()).health == load_balancer_spec.HealthCheck(
        protocol="TCP", port="traffic-port"
    )
    local = load_balancer_spec.read(service(externalTrafficPolicy="Local", healthCheckNodePort=31000)).health
    assert (local.protocol, local.port, local.path, local.interval) == ("HTTP", "31000", "/healthz", 10)
    overrides = {"healthcheck-protocol": "https", "healthcheck-interval": "7"}
    health_check = load_balancer_spec.read(service(annotations=overrides)).health
    assert (health_check.protocol, health_check.path, health_check.interval) == ("HTTPS", "/", 7)


def test_target_group_names_are_unique_and_within_length_limit() -> None:
    balancer_spec = load_balancer_spec.read(service(PORT, {"port": 81, "nodePort": 30081}))
    names = {balancer_spec.target_group_name(listener) for listener in balancer_spec.listeners}
    assert len(names) == 2 and all(len(name) <= 32 and name.startswith("k8s-shopweb-") for name in names)
    assert balancer_spec.name == "a1234567812341234123412345678901"


def test_security_group_rules_open_node_ports_and_health_check_ports() -> None:
    balancer_spec = load_balancer_spec.read(service(loadBalancerSourceRanges=["192.0.2.0/24"]))
    rules = security.desired_rules(balancer_spec, ["10.0.0.0/24"])
    assert {(rule.protocol, rule.port, rule.network) for rule in rules} == {
        ("tcp", 30080, "192.0.2.0/24"),
        ("tcp", 30080, "10.0.0.0/24"),
    }


def test_compatible_load_balancer_controller_annotations_are_honored() -> None:
    compatible = {"type": "external", "nlb-target-type": "instance", "backend-protocol": "tcp"}
    assert load_balancer_spec.read(service(annotations=compatible)) == load_balancer_spec.read(service())
    assert load_balancer_spec.read(service(annotations={**compatible, "scheme": "internal"})).internal
    assert not load_balancer_spec.read(service(annotations={"scheme": "internet-facing"})).internal


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"annotations": {"ssl-cert": "x"}}, "aws-load-balancer-ssl-cert is not supported"),
        ({"annotations": {"type": "nlb-ip"}}, "only nlb is supported"),
        ({"annotations": {"nlb-target-type": "ip"}}, "only instance is supported, not ip"),
        ({"annotations": {"backend-protocol": "ssl"}}, "only tcp is supported, not ssl"),
        ({"annotations": {"scheme": "private"}}, "neither internal nor internet-facing"),
        ({"annotations": {"internal": "perhaps"}}, "neither true nor false"),
        ({"annotations": {"healthcheck-interval": "x"}}, "'x' is not a number"),
        ({"loadBalancerIP": "192.0.2.1"}, "LoadBalancerIP cannot be specified"),
        ({"sessionAffinity": "Other"}, "unsupported load balancer affinity"),
        ({"loadBalancerSourceRanges": ["x"]}, "loadBalancerSourceRanges"),
    ],
)
def test_unsupported_service_settings_are_rejected(changes: dict[str, Any], problem: str) -> None:
    with pytest.raises(CloudError, match=problem):
        load_balancer_spec.read(service(**changes))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("[Global]\nColour=blue\n", "colour in .Global. is not supported"),
        ("[Other]\nx=1\n", "section .Other. is not supported"),
        ('[ServiceOverride "1"]\nService=s3\nURL=http://x\n', "needs a URL and a Service, one of"),
        ("no section\n", "File contains no section headers"),
    ],
)
def test_invalid_cloud_config_file_is_rejected(tmp_path: Path, text: str, problem: str) -> None:
    path = tmp_path / "cloud.conf"
    path.write_text(text)
    with pytest.raises(UsageError, match=problem):
        config.load(str(path))


@pytest.mark.parametrize(
    ("zone", "region"), [("eu-central-1a", "eu-central-1"), ("us-gov-west-1b", "us-gov-west-1"), ("", "")]
)
def test_region_is_derived_from_zone(zone: str, region: str) -> None:
    assert config.Config(zone=zone).region == region


def test_kubelet_node_ip_comes_first_and_must_belong_to_instance() -> None:
    addresses = (Address("InternalIP", "10.0.0.1"), Address("InternalIP", "10.0.0.2"))
    machine = Machine(provider_id="aws:///z/i", addresses=addresses, zone="z", region="r")
    node: dict[str, Any] = {
        "metadata": {"annotations": {"alpha.kubernetes.io/provided-node-ip": "10.0.0.2"}},
        "status": {"addresses": [{"type": "Hostname", "address": "n"}]},
    }
    assert [entry["address"] for entry in node_addresses(machine, node)] == ["10.0.0.2", "10.0.0.1", "n"]
    node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"] = "10.9.9.9"
    with pytest.raises(CloudError, match=r"matches ip: 10\.9\.9\.9"):
        node_addresses(machine, node)
    assert instance_labels(machine)["failure-domain.beta.kubernetes.io/zone"] == "z"


def test_terminating_or_excluded_nodes_are_not_load_balancer_targets() -> None:
    def node(name: str, *, labels: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
        return {"metadata": {"name": name, "labels": labels or {}}, "spec": {"providerID": "x", **spec}}

    excluded = {"node.kubernetes.io/exclude-from-external-load-balancers": ""}
    nodes = [
        node("good"),
        node("excluded", labels=excluded),
        node("included", labels=dict.fromkeys(excluded, "false")),
        node("leaving", taints=[{"key": "ToBeDeletedByClusterAutoscaler"}]),
        node("unknown", providerID=""),
    ]
    assert [target["metadata"]["name"] for target in eligible_nodes(nodes)] == ["good", "included"]


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ([], "--cloud-provider cannot be empty"),
        (["--cloud-provider=aws", "--concurrent-node-syncs=0"], "must be at least 1"),
        (["--cloud-provider=aws", "--concurrent-node-lifecycle-syncs=0"], "must be at least 1"),
        (["--cloud-provider=aws", "--cluster-cidr=x"], "--cluster-cidr"),
        (["--cloud-provider=aws", "--controllers=servce"], "did you mean service"),
        (["--cloud-provider=aws", "--leader-elect-lease-duration=5s"], "must be greater"),
    ],
)
def test_invalid_cloud_controller_manager_flags_are_rejected(flags: list[str], problem: str) -> None:
    values = options.FLAG_SET.parse(flags)
    with pytest.raises(UsageError, match=problem):
        options.options_from_flags(values)
        options.enabled_controllers(values)


def test_unknown_cloud_provider_is_rejected() -> None:
    with pytest.raises(UsageError, match="unknown cloud provider 'vsphere'; valid providers: aws"):
        providers.create_provider("vsphere", "")


@pytest.mark.parametrize(
    ("change", "told"),
    [
        pytest.param({"type": "ClusterIP"}, ("Type", "LoadBalancer -> ClusterIP"), id="type"),
        pytest.param(
            {"loadBalancerSourceRanges": ["10.0.0.0/8", "192.0.2.0/24"]},
            ("LoadBalancerSourceRanges", "[] -> [10.0.0.0/8 192.0.2.0/24]"),
            id="ranges",
        ),
        pytest.param({"externalIPs": ["192.0.2.1"]}, ("ExternalIP", "Count: 0 -> 1"), id="addresses"),
        pytest.param(
            {"externalTrafficPolicy": "Local", "healthCheckNodePort": 30001},
            ("ExternalTrafficPolicy", "Cluster -> Local"),
            id="policy",
        ),
        pytest.param({"healthCheckNodePort": 30001}, ("HealthCheckNodePort", "0 -> 30001"), id="port"),
        pytest.param({"sessionAffinity": "ClientIP", "externalIPs": []}, None, id="nothing-to-tell"),
    ],
)
def test_service_changes_affecting_load_balancer_are_described(
    change: dict[str, Any], told: tuple[str, str] | None
) -> None:
    before = {"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Cluster"}}
    after = {"spec": {**before["spec"], **change}}
    assert describe_service_change(before, after, ()) == told
