"""With a real API server, gateway and HAProxy, no tenant uses up connections, processes or listeners."""

import contextlib
import json
from pathlib import Path

from control_plane.lib.gateway import limits
from tests.component.gateway.ingress_environment import NODE_ADDRESS, IngressEnvironment, ingress_path
from tests.support import gateways
from tests.support.waiting import eventually

NGINX = "nginx.ingress.kubernetes.io/"
NETWORKING = "/apis/networking.k8s.io/v1"


def publish(env: IngressEnvironment, name: str, path: dict[str, object], **annotations: str) -> None:
    spec = {"rules": [{"host": f"{name}.example", "http": {"paths": [path]}}]}
    env.create_ingress(
        name, spec, **{NGINX + key.replace("_", "-"): text for key, text in annotations.items()}
    )


def test_external_name_of_the_node_neither_loops_nor_borrows_its_address(
    ingress_env: IngressEnvironment,
) -> None:
    setting = {"metadata": {"annotations": {"kubeforge.io/external-names": "true"}}}
    assert ingress_env.admin.merge_patch(f"{NETWORKING}/ingressclasses/kubeforge", setting).status == 200
    spec = {"type": "ExternalName", "externalName": NODE_ADDRESS, "ports": [{"name": "web", "port": 80}]}
    service = {"metadata": {"name": "node"}, "spec": spec}
    assert ingress_env.admin.post("/api/v1/namespaces/default/services", service).status == 201
    ingress_env.create_service("inside", ingress_env.pod("inside"))
    publish(ingress_env, "loop", ingress_path("node"))
    publish(ingress_env, "borrow", ingress_path("node"), upstream_vhost="inside.example")
    publish(
        ingress_env,
        "auth",
        ingress_path("inside"),
        auth_url=f"http://{NODE_ADDRESS}/",
        auth_snippet="proxy_set_header Host auth.example;",
    )
    publish(ingress_env, "inside", ingress_path("inside"), allowlist_source_range=NODE_ADDRESS)
    publish(ingress_env, "open", ingress_path("inside"))
    publish(ingress_env, "once", ingress_path("node"), upstream_vhost="open.example")
    ingress_env.wait_for_response_from("once.example", "/", "inside")
    assert [ingress_env.send_request(f"{name}.example")[0] for name in ("borrow", "loop", "auth")] == [
        508,
        508,
        500,
    ]
    assert ingress_env.send_request("inside.example", **{"X-Kubeforge-Via": "another-cluster"})[0] == 200


def test_no_spelling_of_an_auth_response_header_reaches_the_pod(ingress_env: IngressEnvironment) -> None:
    pod = ingress_env.pod("app")
    ingress_env.create_service("app", pod)
    url = f"http://{pod.address}:8080/"
    publish(ingress_env, "app", ingress_path("app"), auth_url=url, auth_response_headers="X-Groups,X_Role")
    ingress_env.wait_for_response_from("app.example", "/", "app")
    forged = dict.fromkeys(("X-Role", *(f"X{sign}Groups" for sign in "-_.~*'#")), "forged")
    status, seen = ingress_env.send_request("app.example", **forged)
    assert (status, "forged" in json.dumps(seen)) == (200, False)


def test_frequent_edits_leave_few_processes_and_spare_other_namespaces(
    ingress_env: IngressEnvironment,
) -> None:
    pod = ingress_env.pod("neighbor")
    assert ingress_env.admin.post("/api/v1/namespaces", {"metadata": {"name": "other"}}).status == 201
    ingress_env.create_service("neighbor", pod, namespace="other")
    spec = {"rules": [{"host": "neighbor.example", "http": {"paths": [ingress_path("neighbor")]}}]}
    neighbor = {"metadata": {"name": "neighbor"}, "spec": spec}
    assert ingress_env.admin.post(f"{NETWORKING}/namespaces/other/ingresses", neighbor).status == 201
    ingress_env.wait_for_response_from("neighbor.example", "/", "neighbor")
    ingress_env.create_service("edited", ingress_env.pod("edited"))
    publish(ingress_env, "edited", ingress_path("edited"))
    children = Path(f"/proc/{ingress_env.haproxy.pid}/task/{ingress_env.haproxy.pid}/children")
    with contextlib.ExitStack() as stack:
        connections = []
        for edit in range(limits.OLD_PROCESSES + 4):
            patch = {"metadata": {"annotations": {f"{NGINX}upstream-vhost": f"v{edit}"}}}
            assert (
                ingress_env.admin.merge_patch(
                    f"{NETWORKING}/namespaces/default/ingresses/edited", patch
                ).status
                == 200
            )
            eventually(
                lambda edit=edit: f"'v{edit}'" in str(ingress_env.send_request("edited.example")),
                f"edit {edit}",
            )
            for host in ["edited.example"] * 3 if edit else ["neighbor.example"]:
                connection = stack.enter_context(contextlib.closing(ingress_env.connect(host)))
                connection.putrequest("POST", "/")
                connection.putheader("Content-Length", "1")
                connection.endheaders()
                connections.append(connection)
        eventually(lambda: len(children.read_text().split()) <= limits.OLD_PROCESSES + 1, "few processes")
        connections[0].send(b"x")
        assert connections[0].getresponse().status == 200


def test_gateway_beyond_the_port_budget_is_neither_accepted_nor_bound(
    ingress_env: IngressEnvironment,
) -> None:
    count = limits.NAMESPACE_PORTS // 64 + 1
    for number in range(count):
        listeners = (gateways.listener(f"l{index}", 20000 + 64 * number + index) for index in range(64))
        ingress_env.make({**gateways.gateway(*listeners), "metadata": {"name": f"g{number}"}})
    eventually(lambda: "listener ports" in str(ingress_env.status("gateway", f"g{count - 1}")), "a condition")
    ingress_env.create_service("next", ingress_env.pod("next"))
    publish(ingress_env, "next", ingress_path("next"))
    ingress_env.wait_for_response_from("next.example", "/", "next")
    config = (ingress_env.directory / "state/current/haproxy.cfg").read_text()
    assert config.count("\nfrontend gateway-") == limits.NAMESPACE_PORTS


def test_error_page_cannot_turn_a_denial_of_auth_url_into_access(ingress_env: IngressEnvironment) -> None:
    auth, private = ingress_env.pod("auth"), ingress_env.pod("private")
    auth.respond = lambda _: (401, [])
    ingress_env.create_service("private", private)
    ingress_env.create_service("pages", ingress_env.pod("pages"))
    errors = {"custom_http_errors": "401,403", "default_backend": "pages"}
    publish(
        ingress_env, "private", ingress_path("private"), auth_url=f"http://{auth.address}:8080/", **errors
    )
    eventually(lambda: ingress_env.send_request("private.example")[0] == 401, "the denial")
    assert private.received_requests == []


def test_auth_snippet_cannot_remove_the_header_that_stops_loops(ingress_env: IngressEnvironment) -> None:
    auth = ingress_env.pod("checker")
    ingress_env.create_service("checked", ingress_env.pod("checked"))
    snippet = 'proxy_set_header X_Kubeforge_Subrequest "";'
    url = f"http://{auth.address}:8080/"
    publish(ingress_env, "checked", ingress_path("checked"), auth_url=url, auth_snippet=snippet)
    ingress_env.wait_for_response_from("checked.example", "/", "checked")
    assert "x-kubeforge-subrequest" in str(auth.received_requests[-1]).lower()


def test_service_that_uses_only_some_endpoints_gets_an_event(ingress_env: IngressEnvironment) -> None:
    pod = ingress_env.pod("wide")
    ingress_env.create_service("wide", pod)
    # Nothing connects to these addresses. Each path has its own backend because of its cookie.
    endpoints = [{"addresses": [f"10.93.{1 + number // 250}.{1 + number % 250}"]} for number in range(1000)]
    slice_path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/wide"
    assert ingress_env.admin.merge_patch(slice_path, {"endpoints": endpoints}).status == 200
    paths = [ingress_path("wide", f"/{number}") for number in range(limits.NAMESPACE_SERVERS // 1000 + 1)]
    spec = {"rules": [{"host": "wide.example", "http": {"paths": paths}}]}
    ingress_env.create_ingress("many-paths", spec, **{f"{NGINX}affinity": "cookie"})
    try:
        eventually(lambda: "TooManyEndpoints" in ingress_env.events("wide"), "the Event")
    finally:
        ingress_env.admin.request("DELETE", f"{NETWORKING}/namespaces/default/ingresses/many-paths")
