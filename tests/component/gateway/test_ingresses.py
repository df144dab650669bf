"""Ingresses in a real HAProxy: routing, and no lost requests during changes."""

import contextlib
import http.client
import signal
import threading
from pathlib import Path
from typing import Any

from tests.component.gateway.ingress_environment import NODE_ADDRESS, IngressEnvironment, ingress_path
from tests.support.waiting import eventually

_INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"


def test_ingress_routes_by_host_and_path_and_reports_address(ingress_env: IngressEnvironment) -> None:
    for name in ("one", "two", "rest"):
        ingress_env.create_service(name, ingress_env.pod(name))
    ingress_env.create_ingress(
        "paths",
        {
            "rules": [
                {
                    "host": "paths.example",
                    "http": {
                        "paths": [
                            ingress_path("one", "/a"),
                            ingress_path("two", "/a/b"),
                            ingress_path("rest", "/a", "Exact"),
                        ]
                    },
                },
                {"host": "*.paths.example", "http": {"paths": [ingress_path("two", "/")]}},
            ]
        },
    )
    ingress_env.wait_for_response_from("paths.example", "/a/x?y=1", "one")
    ingress_env.wait_for_response_from("paths.example", "/a/b/c", "two")
    ingress_env.wait_for_response_from("paths.example:80", "/a", "rest")
    ingress_env.wait_for_response_from("any.paths.example", "/", "two")
    assert ingress_env.send_request("paths.example", "/ab")[0] == 404
    assert ingress_env.send_request("a.b.paths.example")[0] == 404
    received_headers = ingress_env.send_request("paths.example", "/a/", **{"X-Forwarded-For": "192.0.2.1"})[
        1
    ]["headers"]
    assert (
        received_headers["x-forwarded-for"] == NODE_ADDRESS
        and received_headers["x-forwarded-proto"] == "http"
    )
    created = ingress_env.admin.get(f"{_INGRESSES}/paths").json
    assert created["spec"]["ingressClassName"] == "kubeforge"
    eventually(
        lambda: (
            ingress_env.admin.get(f"{_INGRESSES}/paths").json["status"]
            == {"loadBalancer": {"ingress": [{"ip": NODE_ADDRESS}]}}
        ),
        "the status",
    )


def test_ingress_paths_cannot_inject_haproxy_configuration(ingress_env: IngressEnvironment) -> None:
    ingress_env.create_service("text", ingress_env.pod("text"))
    paths = ["/q'\"\\ x", "/%41#1", "/line\n    bind :81", "/ü{}", "/%[src]"]
    ingress_env.create_ingress(
        "text",
        {
            "rules": [
                {
                    "host": "text.example",
                    "http": {
                        "paths": [ingress_path("text", path, "ImplementationSpecific") for path in paths]
                    },
                }
            ]
        },
    )
    for path in ("/q'%22%5C%20x", "/%41", "/line%0A%20%20%20%20bind%20:81/x", "/%C3%BC%7B%7D", "/%25[src]"):
        status, _ = ingress_env.send_request("text.example", path)
        assert status in (200, 404), path
    ingress_env.wait_for_response_from("text.example", "/line%0A%20%20%20%20bind%20:81/x", "text")
    ingress_env.wait_for_response_from("text.example", "/%C3%BC{}", "text")
    assert ingress_env.send_request("text.example", "/%[src]")[0] == 403  # It is not valid percent-encoding.


def _wait_for_redirect(ingress_env: IngressEnvironment, host: str) -> None:
    eventually(
        lambda: ingress_env.send_request(host) == (308, f"https://{host}/"),
        f"{host} redirects to HTTPS",
        20,
        passing=(OSError, http.client.HTTPException),
    )


def test_ingress_tls_secret_is_served_and_broken_one_affects_no_other_host(
    ingress_env: IngressEnvironment,
) -> None:
    ca = ingress_env.server.authority
    ingress_env.create_service("secure", ingress_env.pod("secure"))
    for name in ("good", "bad"):
        host = f"{name}.example"
        rules = [{"host": host, "http": {"paths": [ingress_path("secure")]}}]
        ingress_env.create_ingress(name, {"tls": [{"hosts": [host], "secretName": name}], "rules": rules})
    _wait_for_redirect(ingress_env, "good.example")
    eventually(lambda: "SecretNotFound" in ingress_env.events("good"), "an Event")
    certificate, key = ca.issue("good", usage="server", names=("good.example",))
    _, wrong_key = ca.issue("other", usage="server")
    ingress_env.secret("bad", certificate, wrong_key)
    ingress_env.secret("good", certificate, key)
    ingress_env.wait_for_response_from("good.example", "/", "secure", secure=True)
    eventually(lambda: "InvalidCertificate" in ingress_env.events("bad"), "an Event")
    assert ingress_env.send_request("good.example", "/x?y") == (308, "https://good.example/x?y")
    _wait_for_redirect(ingress_env, "bad.example")

    gateway = ingress_env.server.user("system:gateway:node-1", "system:gateways")
    ingress_env.secret("private", certificate, key)
    secrets = "/api/v1/namespaces/default/secrets"
    assert gateway.get(f"{secrets}/good").status == 200
    assert gateway.get(f"{secrets}/private").status == 403
    assert gateway.get(secrets).status == 403
    assert ingress_env.admin.request("DELETE", f"{_INGRESSES}/good").status == 200
    eventually(lambda: gateway.get(f"{secrets}/good").status == 403, "the right is gone with the Ingress")


def test_no_request_is_lost_during_pod_and_ingress_churn(ingress_env: IngressEnvironment) -> None:
    first = ingress_env.pod("steady-0")
    ingress_env.create_service("steady", first)
    rules = [{"host": "steady.example", "http": {"paths": [ingress_path("steady")]}}]
    ingress_env.create_ingress("steady", {"rules": rules})
    ingress_env.wait_for_response_from("steady.example", "/", "steady-0")
    stop = threading.Event()
    failures: list[str] = []
    responders: set[str] = set()
    counts = [0, 0]

    def load(number: int) -> None:
        connection = ingress_env.connect("steady.example")
        while not stop.is_set():
            try:
                connection.request("GET", "/")
                response = connection.getresponse()
                body = response.read()
            except (OSError, http.client.HTTPException) as error:
                failures.append(repr(error))
                connection = ingress_env.connect("steady.example")
                continue
            counts[number] += 1
            if response.status != 200:
                failures.append(f"{response.status} {body!r}")
            responders.add(body.decode().partition('"pod": "')[2].partition('"')[0])
            # A reload ends a connection after an answer, and says so.
            if response.will_close or number:
                connection.close()
                connection = ingress_env.connect("steady.example")
        connection.close()

    threads = [threading.Thread(target=load, args=(number,)) for number in range(2)]
    for thread in threads:
        thread.start()
    try:
        old = first
        for number in range(1, 6):
            new = ingress_env.pod(f"steady-{number}")
            ingress_env.set_endpoints("steady", new)
            eventually(lambda name=new.pod: name in responders, f"{new.pod} answers", 20)
            old.end()
            old = new
            host = f"more-{number}.example"
            ingress_env.create_ingress(
                f"more-{number}", {"rules": [{"host": host, "http": {"paths": [ingress_path("steady")]}}]}
            )
            ingress_env.wait_for_response_from(host, "/", new.pod)
    finally:
        stop.set()
        for thread in threads:
            thread.join(20)
    assert not failures, failures[:5]
    assert min(counts) > 20


def test_haproxy_keeps_serving_across_gateway_restart(ingress_env: IngressEnvironment) -> None:
    ingress_env.create_service("alone", ingress_env.pod("alone"))
    rules = [{"host": "alone.example", "http": {"paths": [ingress_path("alone")]}}]
    ingress_env.create_ingress("alone", {"rules": rules})
    ingress_env.wait_for_response_from("alone.example", "/", "alone")
    ingress_env.gateway.terminate()
    assert ingress_env.gateway.wait(60) == 0
    ingress_env.wait_for_response_from("alone.example", "/", "alone")
    ingress_env.gateway = ingress_env.start_gateway()
    ingress_env.set_endpoints("alone", ingress_env.pod("next"))
    ingress_env.wait_for_response_from("alone.example", "/", "next")


def test_cert_manager_acme_challenge_is_reachable_for_issue_and_renewal(
    ingress_env: IngressEnvironment,
) -> None:
    """An ACME challenge is served by a separate Ingress (or HTTPRoute) for one path.

    Source: github.com/cert-manager/cert-manager 1.21, pkg/issuer/acme/http/{ingress,httproute}.go.
    """
    host, challenge_path = "acme.example", "/.well-known/acme-challenge/token"
    ingress_env.create_service("application", ingress_env.pod("application"))
    ingress_env.create_service("solver", ingress_env.pod("solver"), port=8089)
    tls = [{"hosts": [host], "secretName": "acme"}]
    ingress_env.create_ingress(
        "application",
        {"rules": [{"host": host, "http": {"paths": [ingress_path("application")]}}], "tls": tls},
    )
    _wait_for_redirect(ingress_env, host)
    ingress_env.create_ingress(
        "solver",
        {"rules": [{"host": host, "http": {"paths": [ingress_path("solver", challenge_path, "Exact")]}}]},
    )
    ingress_env.wait_for_response_from(host, challenge_path, "solver")
    _wait_for_redirect(ingress_env, host)
    ingress_env.secret("acme", *ingress_env.server.authority.issue("acme", usage="server", names=(host,)))
    ingress_env.wait_for_response_from(host, challenge_path, "solver", secure=True)
    ingress_env.wait_for_response_from(host, "/", "application", secure=True)
    ingress_env.wait_for_response_from(host, challenge_path, "solver")

    def route(name: str, service: str, port: int, **match: Any) -> dict[str, Any]:
        rule = {"backendRefs": [{"name": service, "port": port}], **match}
        spec = {"parentRefs": [{"name": "acme"}], "hostnames": [f"gateway.{host}"], "rules": [rule]}
        return {"kind": "HTTPRoute", "metadata": {"name": name}, "spec": spec}

    listener = {"name": "http", "port": 80, "protocol": "HTTP"}
    path = {"path": {"type": "Exact", "value": challenge_path}}
    ingress_env.make(
        {
            "kind": "Gateway",
            "metadata": {"name": "acme"},
            "spec": {"gatewayClassName": "kubeforge", "listeners": [listener]},
        },
        route("application", "application", 80),
        route("cm-acme-http-solver-1", "solver", 8089, matches=[path]),
    )
    ingress_env.wait_for_response_from(f"gateway.{host}", challenge_path, "solver")
    ingress_env.wait_for_response_from(f"gateway.{host}", "/", "application")


def _ingress_rules(host: str, *paths: dict[str, Any]) -> dict[str, Any]:
    return {"rules": [{"host": host, "http": {"paths": list(paths)}}]}


def test_ingress_with_unsupported_auth_annotation_fails_closed(ingress_env: IngressEnvironment) -> None:
    ingress_env.create_service("guarded", ingress_env.pod("guarded"))
    auth = {"nginx.ingress.kubernetes.io/auth-type": "basic"}
    ingress_env.create_ingress(
        "guarded", _ingress_rules("guarded.example", ingress_path("guarded", "/admin")), **auth
    )
    ingress_env.create_ingress("public", _ingress_rules("guarded.example", ingress_path("guarded")))
    ingress_env.wait_for_response_from("guarded.example", "/", "guarded")
    for path in ("/admin/users", "/%61dmin", "//admin", "/x/../admin", "/x/%2e%2e/admin", "/%61dmin/%zz"):
        assert ingress_env.send_request("guarded.example", path)[0] == 403, path
    assert ingress_env.send_request("guarded.example", "/a%20b//admin.txt")[0] == 200
    eventually(lambda: "UnsupportedAccessRestriction" in ingress_env.events("guarded"), "an Event")


def test_a_very_long_path_and_secret_name_affect_no_other_ingress(ingress_env: IngressEnvironment) -> None:
    for name in ("owner", "long"):
        ingress_env.create_service(name, ingress_env.pod(name))
    name = "s" * 250
    ingress_env.secret(
        name, *ingress_env.server.authority.issue("long", usage="server", names=("long.example",))
    )
    # HAProxy reads 16,383 bytes at a time.
    path = "/".ljust(16383 - len("long.example"), "x") + "owner.example/"
    spec = _ingress_rules("long.example", ingress_path("long"), ingress_path("long", path, "Exact"))
    ingress_env.create_ingress("long", {**spec, "tls": [{"secretName": name}]})
    ingress_env.create_ingress("owner", _ingress_rules("owner.example", ingress_path("owner")))
    ingress_env.wait_for_response_from("long.example", "/", "long", secure=True)
    ingress_env.wait_for_response_from("owner.example", "/", "owner")
    eventually(lambda: "InvalidPath" in ingress_env.events("long"), "an Event")


def test_files_of_a_starting_haproxy_stay_until_it_has_loaded_newer_ones(launcher, tmp_path) -> None:
    server = launcher()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(server.stop)
        env = cleanup.enter_context(contextlib.closing(IngressEnvironment(server, tmp_path)))
        env.command_prefixes["haproxy"] = ["sh", "-c", 'kill -STOP $$; exec "$@"', "sh"]
        env.start()
        current = env.directory / "state/current"

        def replaced_directories() -> set[Path]:
            return {path.resolve() for path in current.parent.iterdir() if path.is_dir()} - {
                current.resolve()
            }

        env.create_service("early", env.pod("early"))
        env.create_ingress("early", {"defaultBackend": ingress_path("early")["backend"]})
        eventually(lambda: "default_early" in (current / "haproxy.cfg").read_text(), "the new files")
        env.set_endpoints("early", later := env.pod("later"))
        eventually(lambda: later.address in (current / "haproxy.cfg").read_text(), "a further sync")
        assert replaced_directories()

        env.haproxy.send_signal(signal.SIGCONT)
        env.wait_for_response_from("any.example", "/", "later")
        eventually(lambda: not replaced_directories(), "the removal of the old files")
