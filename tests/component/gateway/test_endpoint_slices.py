"""The EndpointSlices that send load balancer traffic to the gateway nodes."""

import pytest

from tests.component.gateway.ingress_environment import (
    GATEWAY_API,
    NODE_ADDRESS,
    NODE_IPV6,
    IngressEnvironment,
)
from tests.component.gateway.objects import gateway
from tests.support.waiting import eventually

SLICES = "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name!=kubernetes"


@pytest.fixture
def web_gateway(ingress_env: IngressEnvironment):
    ingress_env.manager.stop()
    ingress_env.manager.start("--gateway=load-balancer", "--node-monitor-grace-period=24h")
    body = gateway("web", {"name": "http", "port": 8000, "protocol": "HTTP"})
    body["apiVersion"] = GATEWAY_API.removeprefix("/apis/")
    assert ingress_env.admin.post(f"{GATEWAY_API}/namespaces/default/gateways", body).status == 201
    eventually(lambda: len(ingress_env.admin.get(SLICES).json["items"]) == 2, "a slice for each Service")
    yield
    assert ingress_env.admin.request("DELETE", f"{GATEWAY_API}/namespaces/default/gateways/web").status == 200
    eventually(
        lambda: len(ingress_env.admin.get(SLICES).json["items"]) < 2, "the deletion of the Gateway's slice"
    )


@pytest.mark.usefixtures("web_gateway")
def test_deleted_slices_are_recreated(ingress_env: IngressEnvironment) -> None:
    for item in ingress_env.admin.get(SLICES).json["items"] * 2:
        path = "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices/{name}".format(
            **item["metadata"]
        )
        assert ingress_env.admin.request("DELETE", path).status == 200
        eventually(lambda: len(ingress_env.admin.get(SLICES).json["items"]) == 2, f"a new {path}")


@pytest.mark.parametrize("change", ["mode", "class"])
@pytest.mark.usefixtures("web_gateway")
def test_load_balancer_service_is_deleted_when_gateway_no_longer_needs_it(
    ingress_env: IngressEnvironment, change: str
) -> None:
    if change == "mode":
        ingress_env.manager.stop()
        ingress_env.manager.start("--gateway=nodes", "--node-monitor-grace-period=24h")
    else:
        other_class = {
            "apiVersion": GATEWAY_API.removeprefix("/apis/"),
            "kind": "GatewayClass",
            "metadata": {"name": "another"},
            "spec": {"controllerName": "example.com/another"},
        }
        assert ingress_env.admin.post(f"{GATEWAY_API}/gatewayclasses", other_class).status == 201
        patch = {"spec": {"gatewayClassName": "another"}}
        assert (
            ingress_env.admin.merge_patch(f"{GATEWAY_API}/namespaces/default/gateways/web", patch).status
            == 200
        )
    services = "/api/v1/namespaces/default/services?fieldSelector=spec.type=LoadBalancer"
    eventually(lambda: not ingress_env.admin.get(services).json["items"], "the deletion of the Service")


def test_each_controller_deletes_only_its_own_surplus_endpoint_slices(
    ingress_env: IngressEnvironment,
) -> None:
    def set_node_addresses(*ips: str) -> None:
        status = {"addresses": [{"type": "InternalIP", "address": ip} for ip in ips]}
        assert ingress_env.admin.merge_patch("/api/v1/nodes/node-1/status", {"status": status}).status == 200

    def uids() -> dict[str, str]:
        items = ingress_env.admin.get(SLICES).json["items"]
        return {item["metadata"]["name"]: item["metadata"]["uid"] for item in items}

    ingress_env.manager.stop()
    set_node_addresses(NODE_ADDRESS, NODE_IPV6)
    ingress_env.manager.start("--gateway=load-balancer", "--node-monitor-grace-period=24h")
    eventually(lambda: len(uids()) == 2, "the slices for Ingresses")
    # The slices for Ingresses are also in kube-system.
    for name, namespace in (("web", "default"), ("system", "kube-system")):
        body = gateway(name, {"name": "http", "port": 8000, "protocol": "HTTP"})
        body["apiVersion"] = GATEWAY_API.removeprefix("/apis/")
        assert ingress_env.admin.post(f"{GATEWAY_API}/namespaces/{namespace}/gateways", body).status == 201
    eventually(lambda: len(uids()) == 6, "a slice for each Service and IP family")
    ipv4 = {name: uid for name, uid in uids().items() if "ipv6" not in name}

    set_node_addresses(NODE_ADDRESS)
    eventually(lambda: not any("ipv6" in name for name in uids()), "the deletion of the IPv6 slices")
    assert uids() == ipv4

    assert ingress_env.admin.request("DELETE", "/api/v1/nodes/node-1").status == 200
    eventually(lambda: not uids(), "the deletion of the last node's slices")
