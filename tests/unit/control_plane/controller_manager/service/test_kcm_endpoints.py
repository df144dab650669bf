"""The endpoints computed from a Service and its pods."""

from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.controller_manager.service import mirroring, pod_endpoints
from tests.support import builders


def service(**spec: Any) -> Object:
    ports = [{"name": "http", "protocol": "TCP", "port": 80, "targetPort": "web"}]
    return {
        "metadata": {"name": "s", "namespace": "ns", "labels": {"a": "b"}},
        "spec": {"ports": ports, "clusterIP": "10.96.0.5", "ipFamilies": ["IPv4"], **spec},
    }


def pod(
    name: str = "p", ip: str = "10.0.0.1", *, ready: bool = True, deleting: bool = False, port: int = 8080
) -> Object:
    containers = [{"ports": [{"name": "web", "containerPort": port, "protocol": "TCP"}]}]
    status = {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}, {"ip": "fd00::1"}]}
    return builders.pod(
        name, "ns", name, deleting=deleting, nodeName="n1", containers=containers, ready=ready, status=status
    )


def test_named_target_ports_are_looked_up_in_each_pod() -> None:
    assert pod_endpoints.ports_for(service(), pod(port=8080)) == (("http", "TCP", 8080, ""),)
    assert pod_endpoints.ports_for(service(), pod(port=9090)) == (("http", "TCP", 9090, ""),)
    without_ports = pod()
    without_ports["spec"]["containers"] = [{}]
    assert pod_endpoints.ports_for(service(), without_ports) == ()


@pytest.mark.parametrize(
    ("ready", "deleting", "publish", "expected"),
    [
        pytest.param(True, False, False, (True, True, False), id="serving"),
        pytest.param(False, False, False, (False, False, False), id="not-ready"),
        pytest.param(True, True, False, (False, True, True), id="terminating-still-serves"),
        pytest.param(False, False, True, (True, False, False), id="published-not-ready"),
    ],
)
def test_endpoint_conditions_follow_pod_readiness_and_termination(
    ready: bool, deleting: bool, publish: bool, expected: tuple[bool, bool, bool]
) -> None:
    endpoint = pod_endpoints.pod_to_endpoint(
        service(publishNotReadyAddresses=publish), pod(ready=ready, deleting=deleting), "IPv4", None
    )
    conditions = endpoint["conditions"]
    assert (conditions["ready"], conditions["serving"], conditions["terminating"]) == expected
    assert endpoint["addresses"] == ["10.0.0.1"]


def test_endpoint_uses_pod_address_of_its_ip_family() -> None:
    assert pod_endpoints.pod_to_endpoint(service(), pod(), "IPv6", None)["addresses"] == ["fd00::1"]


def test_finished_pods_and_pods_without_ip_are_not_endpoints() -> None:
    finished, waiting = pod(), pod(ip="")
    finished["status"]["phase"] = "Succeeded"
    assert not pod_endpoints.should_pod_be_in_endpoints(finished, include_terminating=True)
    assert not pod_endpoints.should_pod_be_in_endpoints(waiting, include_terminating=True)
    assert not pod_endpoints.should_pod_be_in_endpoints(pod(deleting=True), include_terminating=False)


def test_endpoints_subsets_group_by_ports_and_separate_not_ready_addresses() -> None:
    pods = [pod("b", "10.0.0.2"), pod("a"), pod("c", "10.0.0.3", ready=False), pod("d", port=1)]
    subsets = pod_endpoints.build_subsets(
        pod_endpoints.pod_to_endpoint_address(service(), item) for item in pods
    )
    assert [[item["ip"] for item in subset.get("addresses", [])] for subset in subsets] == [
        ["10.0.0.1"],
        ["10.0.0.1", "10.0.0.2"],
    ]
    assert [item["ip"] for item in subsets[1]["notReadyAddresses"]] == ["10.0.0.3"]


@pytest.mark.parametrize(("publish", "published"), [(False, False), (True, True)])
def test_pod_on_deleted_node_is_published_only_with_publish_not_ready(publish: bool, published: bool) -> None:
    target_service = service(publishNotReadyAddresses=publish)
    assert pod_endpoints.should_publish_endpoint(target_service, None) is published
    assert pod_endpoints.should_publish_endpoint(target_service, {"metadata": {"name": "n1"}})


def test_endpoints_are_truncated_to_1000_addresses_ready_first() -> None:
    def subset(**counts: int) -> Object:
        return {
            "ports": [],
            **{field: [{"ip": str(number)} for number in range(count)] for field, count in counts.items()},
        }

    def sizes(subsets: list[Object]) -> list[tuple[int, int]]:
        return [
            (len(subset.get("addresses", ())), len(subset.get("notReadyAddresses", ()))) for subset in subsets
        ]

    within_limit = [subset(addresses=900, notReadyAddresses=100)]
    assert pod_endpoints.truncate_subsets(within_limit) == (within_limit, False)
    subsets, truncated = pod_endpoints.truncate_subsets(
        [subset(addresses=600, notReadyAddresses=900), subset(notReadyAddresses=300)]
    )
    assert (sizes(subsets), truncated) == ([(600, 300), (0, 100)], True)
    subsets, truncated = pod_endpoints.truncate_subsets(
        [subset(addresses=1500), subset(addresses=500, notReadyAddresses=9)]
    )
    assert (sizes(subsets), truncated) == ([(750, 0), (250, 0)], True)


def test_endpoint_slices_copy_service_labels_except_reserved_ones() -> None:
    labels = pod_endpoints.slice_labels(service(clusterIP="None"))
    assert labels == {
        "a": "b",
        pod_endpoints.SERVICE_NAME: "s",
        pod_endpoints.MANAGED_BY: pod_endpoints.CONTROLLER_NAME,
        pod_endpoints.HEADLESS_LABEL: "",
    }


def test_endpoints_without_a_selector_are_mirrored_by_family_and_ports() -> None:
    manual_endpoints: Object = {
        "metadata": {"name": "s", "namespace": "ns", "uid": "u", "labels": {"a": "b"}},
        "subsets": [
            {
                "addresses": [{"ip": "192.0.2.1", "hostname": "one"}, {"ip": "fd00::1"}],
                "notReadyAddresses": [{"ip": "192.0.2.2"}],
                "ports": [{"port": 80}],
            }
        ],
    }
    four, six = mirroring.build_mirrored_slices(manual_endpoints)
    assert (four["addressType"], six["addressType"]) == ("IPv4", "IPv6")
    assert four["endpoints"] == [
        {"addresses": ["192.0.2.1"], "conditions": {"ready": True}, "hostname": "one"},
        {"addresses": ["192.0.2.2"], "conditions": {"ready": False}},
    ]
    assert four["ports"] == [{"name": "", "protocol": "TCP", "port": 80}]
    assert four["metadata"]["labels"][pod_endpoints.SERVICE_NAME] == "s"


@pytest.mark.parametrize(
    ("selector", "labels", "mirrored"),
    [
        pytest.param(None, {}, True, id="by hand"),
        pytest.param({"app": "a"}, {}, False, id="the controller's"),
        pytest.param(None, {mirroring.SKIP: "true"}, False, id="not wanted"),
    ],
)
def test_only_endpoints_of_services_without_a_selector_are_mirrored(
    selector: Object | None, labels: dict[str, str], mirrored: bool
) -> None:
    endpoints: Object = {"metadata": {"name": "s", "namespace": "ns", "labels": labels}}
    assert mirroring.should_mirror_endpoints(endpoints, service(selector=selector)) is mirrored


def test_a_mirrored_slice_no_longer_matches_when_app_protocol_changes() -> None:
    def mirror_with_port(**port: str) -> object:
        subset = {"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80, **port}]}
        (mirrored,) = mirroring.build_mirrored_slices(
            {"metadata": {"name": "s", "uid": "u"}, "subsets": [subset]}
        )
        return mirroring._family_and_ports(mirrored)

    assert (
        mirror_with_port()
        != mirror_with_port(appProtocol="http")
        != mirror_with_port(appProtocol="kubernetes.io/h2c")
    )
