"""Hosts, auth URLs and endpoint changes, with a real API server, controller manager, gateway and HAProxy."""

import ipaddress
import re
from typing import Any

from control_plane.lib.gateway.host_ownership import OWNED_HOSTS, RECORDED
from control_plane.lib.gateway.ingress_classes import (
    AUTH_URL_HOSTS,
    EXCLUSIVE_HOSTS,
    RESTRICT_AUTH_URLS,
    SHARED_HOSTS,
)
from tests.component.gateway.ingress_environment import IngressEnvironment, Pod, ingress_path
from tests.component.gateway.objects import condition_states, gateway
from tests.support.waiting import eventually

NETWORKING = "/apis/networking.k8s.io/v1"


def rules(host: str, service: str, path: str = "/") -> dict[str, Any]:
    return {"rules": [{"host": host, "http": {"paths": [ingress_path(service, path)]}}]}


def test_host_stays_with_its_first_namespace_until_it_is_shared(ingress_env: IngressEnvironment) -> None:
    env, admin = ingress_env, ingress_env.admin

    def configure(annotations: dict[str, str | None]) -> None:
        patch = {"metadata": {"annotations": annotations}}
        assert admin.merge_patch(f"{NETWORKING}/ingressclasses/kubeforge", patch).status == 200

    def annotations_of(namespace: str) -> dict[str, str]:
        return admin.get(f"/api/v1/namespaces/{namespace}").json["metadata"].get("annotations") or {}

    def listener_state() -> str:
        return condition_states(env.status("gateway", "web")["listeners"][0]["conditions"])["Accepted"]

    assert admin.post("/api/v1/namespaces", {"metadata": {"name": "shop"}}).status == 201
    env.create_service("intruder", env.pod("intruder"))
    env.create_service("shop", env.pod("shop"), namespace="shop")
    env.create_ingress("older", rules("own.example", "intruder"))
    configure({EXCLUSIVE_HOSTS: "true"})
    body = {"metadata": {"name": "shop"}, "spec": rules("shop.example", "shop")}
    assert admin.post(f"{NETWORKING}/namespaces/shop/ingresses", body).status == 201
    eventually(lambda: annotations_of("shop").get(OWNED_HOSTS) == "shop.example", "the record")

    edited = rules("shop.example", "intruder", "/login")["rules"] + rules("new.example", "intruder")["rules"]
    path = f"{NETWORKING}/namespaces/default/ingresses/older"
    assert admin.merge_patch(path, {"spec": {"rules": edited}}).status == 200
    env.make(gateway("web", {"name": "http", "port": 8000, "protocol": "HTTP", "hostname": "shop.example"}))
    env.wait_for_response_from("new.example", "/", "intruder")
    assert env.send_request("shop.example", "/login")[1]["pod"] == "shop"
    eventually(lambda: "HostConflict" in env.events("older"), "the Event")
    eventually(lambda: listener_state() == "False HostnameConflict", "the condition", passing=(KeyError,))

    configure({SHARED_HOSTS: "shop.example"})
    env.wait_for_response_from("shop.example", "/login", "intruder")
    eventually(lambda: listener_state() == "True Accepted", "the listener")
    configure({SHARED_HOSTS: None, EXCLUSIVE_HOSTS: None})
    eventually(
        lambda: not annotations_of("shop") and RECORDED not in annotations_of("kube-system"), "removal"
    )


def test_auth_url_reaches_only_its_own_services_and_the_listed_hosts(ingress_env: IngressEnvironment) -> None:
    env, admin, services = ingress_env, ingress_env.admin, "/api/v1/namespaces/default/services"
    listed, unlisted = env.pod("listed"), env.pod("unlisted")
    patch = {"metadata": {"annotations": {RESTRICT_AUTH_URLS: "true", AUTH_URL_HOSTS: listed.address}}}
    assert admin.merge_patch(f"{NETWORKING}/ingressclasses/kubeforge", patch).status == 200
    env.create_service("app", env.pod("app"))
    external = {"type": "ExternalName", "externalName": unlisted.address}
    assert admin.post(services, {"metadata": {"name": "external"}, "spec": external}).status == 201
    refused = {
        "address": unlisted.address,
        "number": str(int(ipaddress.ip_address(unlisted.address))),
        "external": "external.default.svc.cluster.local",
        "foreign": "auth.shop.svc.cluster.local",
        "variable": "$host",
        "user": f"{listed.address}:8080@{unlisted.address}",
        "own": "auth.default.svc",  # It does not exist yet.
    }
    for name, host in {**refused, "listed": listed.address}.items():
        annotations = {"nginx.ingress.kubernetes.io/auth-url": f"http://{host}:8080/check"}
        env.create_ingress(name, rules(f"{name}.example", "app"), **annotations)
    env.wait_for_response_from("listed.example", "/", "app")
    for name in refused:
        eventually(lambda name=name: env.send_request(f"{name}.example")[0] == 403, name, passing=(OSError,))

    # No kube-proxy runs, so the pod listens on the cluster IP itself.
    service = admin.post(services, {"metadata": {"name": "auth"}, "spec": {"ports": [{"port": 8080}]}}).json
    env.space.ip(f"addr add {service['spec']['clusterIP']} dev lo")
    own = Pod(env.space, "own", service["spec"]["clusterIP"])
    try:
        env.wait_for_response_from("own.example", "/", "app")
        assert own.received_requests[-1].path == "/check"
        assert admin.merge_patch(f"{services}/auth", {"spec": external}).status == 200
        eventually(lambda: env.send_request("own.example")[0] == 403, "the refusal", passing=(OSError,))
    finally:
        own.end()
    assert listed.received_requests and not unlisted.received_requests


def test_endpoints_and_unused_services_change_without_a_compilation(ingress_env: IngressEnvironment) -> None:
    env, pods = ingress_env, [ingress_env.pod(f"pod-{number}") for number in range(6)]

    def compilations() -> str:
        return re.findall(r"^kubeforge_gateway_compilations_total (.*)", env.gateway_metrics(), re.MULTILINE)[
            0
        ]

    env.create_service("moving", pods[0])
    env.create_ingress("moving", rules("moving.example", "moving"))
    eventually(
        lambda: env.admin.get(f"{NETWORKING}/namespaces/default/ingresses/moving").json["status"][
            "loadBalancer"
        ],
        "the status",
    )
    env.manager.stop()
    env.gateway.terminate()
    env.gateway.wait(60)
    env.gateway = env.start_gateway()
    env.set_endpoints("moving", pods[1])
    env.wait_for_response_from("moving.example", "/", "pod-1")
    before = compilations()
    env.create_service("unused", pods[0])
    env.set_endpoints("moving", pods[2])
    env.wait_for_response_from("moving.example", "/", "pod-2")
    env.set_endpoints("moving", *pods)  # More than the backend has slots for.
    env.wait_for_response_from("moving.example", "/", "pod-5")
    assert compilations() == before
    assert env.admin.request("DELETE", "/api/v1/namespaces/default/services/moving").status == 200
    eventually(lambda: env.send_request("moving.example")[0] == 503, "no backend", passing=(OSError,))
