"""cert-manager gets and renews certificates through HTTP-01, with the manifests of docs/lets-encrypt.md.

The ACME server is Pebble on this computer. It and the cluster resolve names only with the suite's own name
server, which knows no other address than the cluster's.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import socket
import ssl
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import yaml

from tests.e2e.cluster import REPOSITORY, Object, eventually, service
from tests.e2e.https import https_get, tls_secret
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import CONTROL_PLANE, Stack
from tests.support import name_server

ADDRESS = CONTROL_PLANE["cp1"]
_PAGE = REPOSITORY / "docs/lets-encrypt.md"
_NGINX = "nginx.ingress.kubernetes.io"
_HOSTS = ("hello", "shop", "legacy", "www.legacy", "private", "blog", "wiki")


def addons(stack: Stack) -> list[Object]:
    if "pebble" not in stack.memory:
        _start_pebble(stack)
    [inventory] = (document["kubeforge"] for document in _documents() if "kubeforge" in document)
    cert_manager, issuer = inventory["addons"]
    chart = cert_manager["chart"]
    source = stack.chart(chart["name"], repository=chart["repository"], version=chart["version"])
    return [
        cert_manager | {"chart": source | {"values": chart["values"]}, "timeout": support.TIMEOUT},
        stack.objects(issuer["name"], _manifest(stack, "ClusterIssuer", "letsencrypt")),
    ]


def use(stack: Stack) -> None:
    stack.cluster.kubectl("apply", "-f", str(REPOSITORY / "examples/ingress-hosts.yaml"))
    cases = (
        _ingress,
        _ingress_with_older_class,
        _edited_ingress,
        _gateway,
        _gateway_after_route,
        _gateway_with_solver_ingress,
    )
    with ThreadPoolExecutor(len(cases)) as pool:
        outcomes = [pool.submit(case, stack) for case in cases]
    if failures := [failure for outcome in outcomes if (failure := outcome.exception())]:
        raise BaseExceptionGroup("certificates that were not issued or renewed", failures)


def _ingress(stack: Stack) -> None:
    """The page's Ingress."""
    _create_application(stack, "hello")
    stack.cluster.apply(_manifest(stack, "Ingress", "hello"), namespace="hello")
    _check_issuance_and_renewal(stack, "hello", "hello", plain_status=308)


def _ingress_with_older_class(stack: Stack) -> None:
    """The class is an annotation, and the certificate also has a name that only redirects."""
    _create_application(stack, "legacy")
    issuer = _issuer(stack, {"ingress": {"class": "kubeforge"}})
    annotations = {"kubernetes.io/ingress.class": "kubeforge", f"{_NGINX}/from-to-www-redirect": "true"}
    ingress = _renamed_ingress(stack, "legacy", annotations)
    del ingress["spec"]["ingressClassName"]
    ingress["spec"]["tls"][0]["hosts"].append("www.legacy.example.com")
    stack.cluster.apply(issuer, ingress, namespace="legacy")
    _check_issuance_and_renewal(
        stack, "legacy", "legacy", plain_status=308, aliases=["www.legacy.example.com"]
    )


def _edited_ingress(stack: Stack) -> None:
    """cert-manager adds its path to the application's own Ingress, which has a rewrite."""
    _create_application(stack, "private")
    annotations = {
        "acme.cert-manager.io/http01-edit-in-place": "true",
        f"{_NGINX}/force-ssl-redirect": "true",
        f"{_NGINX}/rewrite-target": "/",
    }
    issuer = _issuer(stack, {"ingress": {}})
    stack.cluster.apply(issuer, _renamed_ingress(stack, "private", annotations), namespace="private")
    _check_issuance_and_renewal(stack, "private", "private", plain_status=308)


def _gateway(stack: Stack) -> None:
    """The page's Gateway, which is in another namespace than the application."""
    _create_namespace(stack, "edge")
    _create_application(stack, "shop")
    names = (("Issuer", "letsencrypt"), ("Gateway", "public"), ("HTTPRoute", "https-redirect"))
    stack.cluster.apply(*(_manifest(stack, *name) for name in names), namespace="edge")
    stack.cluster.apply(_manifest(stack, "HTTPRoute", "shop"), namespace="shop")
    _check_issuance_and_renewal(stack, "edge", "shop", plain_status=301)


def _gateway_after_route(stack: Stack) -> None:
    """The application's namespace owns the host, because it served plain HTTP before there was TLS."""
    cluster, everyone = stack.cluster, {"allowedRoutes": {"namespaces": {"from": "All"}}}
    _create_namespace(stack, "front")
    _create_application(stack, "blog")
    gateway = _renamed(_manifest(stack, "Gateway", "public"), edge="front", shop="blog")
    route = _renamed(_manifest(stack, "HTTPRoute", "shop"), edge="front", shop="blog")
    del route["spec"]["parentRefs"][0]["sectionName"]
    plain, secure = (listener | everyone for listener in gateway["spec"]["listeners"])
    if stack.round == 1:
        cluster.apply(gateway | {"spec": gateway["spec"] | {"listeners": [plain]}}, namespace="front")
        cluster.apply(route, namespace="blog")
        eventually(
            lambda: cluster.get("namespace", "blog")["metadata"].get("annotations", {}),
            lambda annotations: annotations.get("kubeforge.io/owned-hosts") == "blog.example.com",
            seconds=SECONDS,
            what="the owner of blog.example.com",
        )
    gateway["spec"]["listeners"] = [plain, secure]
    issuer = _renamed(_manifest(stack, "Issuer", "letsencrypt"), edge="front")
    cluster.apply(issuer, gateway, namespace="front")
    _check_issuance_and_renewal(stack, "front", "blog", plain_status=200)


def _gateway_with_solver_ingress(stack: Stack) -> None:
    """A Gateway uses the page's ClusterIssuer, whose solver is an Ingress."""
    _create_application(stack, "wiki")
    gateway = _renamed(_manifest(stack, "Gateway", "public"), edge="wiki", shop="wiki")
    gateway["metadata"]["annotations"] = {"cert-manager.io/cluster-issuer": "letsencrypt"}
    del gateway["spec"]["listeners"][0]
    route = _renamed(_manifest(stack, "HTTPRoute", "shop"), edge="wiki", shop="wiki")
    stack.cluster.apply(gateway, route, namespace="wiki")
    _check_issuance_and_renewal(stack, "wiki", "wiki", plain_status=404)


def _check_issuance_and_renewal(
    stack: Stack, namespace: str, application: str, *, plain_status: int, aliases: Sequence[str] = ()
) -> None:
    """The gateway serves a certificate and then its successor, and no request fails in between."""
    host, context = f"{application}.example.com", stack.memory["pebble"]["trust"]

    def served() -> bytes | str:
        try:
            with context.wrap_socket(
                socket.create_connection((ADDRESS, 443), 10), server_hostname=host
            ) as tls:
                return bytes(tls.getpeercert(binary_form=True))
        except OSError as error:
            return repr(error)

    def served_without_outage() -> bytes | str:
        assert https_get(ADDRESS, context, host).startswith(f"{application}-"), host
        for name in (host, *aliases):
            assert _plain_status(name) == plain_status, name
        return served()

    first = eventually(
        served, lambda value: isinstance(value, bytes), seconds=SECONDS, what=f"TLS for {host}"
    )
    eventually(
        lambda: https_get(ADDRESS, context, host),
        lambda text: text.startswith(f"{application}-"),
        seconds=SECONDS,
        what=f"a response from {host}",
    )
    _wait_for_cleanup(stack, namespace)
    _renew(stack, namespace, f"{application}-tls")
    eventually(served_without_outage, lambda value: value != first, seconds=SECONDS, what=f"{host}'s renewal")
    _wait_for_cleanup(stack, namespace)


def _renew(stack: Stack, namespace: str, certificate: str) -> None:
    """Does what `cmctl renew` does."""
    condition = {"type": "Issuing", "status": "True", "reason": "ManuallyTriggered"}
    patch = json.dumps([{"op": "add", "path": "/status/conditions/-", "value": condition}])
    options = ("--subresource=status", "--type=json", "--patch", patch)
    stack.cluster.kubectl("-n", namespace, "patch", "certificate", certificate, *options)


def _wait_for_cleanup(stack: Stack, namespace: str) -> None:
    solvers = ("pods,services,ingresses,httproutes", "-l", "acme.cert-manager.io/http01-solver")
    eventually(
        lambda: stack.cluster.kubectl("-n", namespace, "get", *solvers, "-o", "name"),
        lambda names: not names,
        seconds=SECONDS,
        what=f"the removal of the solvers in {namespace}",
    )


def _plain_status(host: str) -> int:
    with contextlib.closing(http.client.HTTPConnection(ADDRESS, timeout=10)) as connection:
        connection.request("GET", "/", headers={"Host": host})
        return connection.getresponse().status


def _create_namespace(stack: Stack, name: str) -> None:
    """It enforces the restricted level, and admits connections only to the solvers and the application."""
    support.create_namespace(stack, name, {"pod-security.kubernetes.io/enforce": "restricted"})
    spec = {"podSelector": {}, "ingress": [{"ports": [{"port": 9376}]}]}
    policy = resource("networking.k8s.io/v1", "NetworkPolicy", "only-application", spec=spec)
    stack.cluster.apply(policy, _manifest(stack, "NetworkPolicy", "allow-acme-solver"), namespace=name)


def _create_application(stack: Stack, name: str) -> None:
    """Its namespace may use only one domain, under the policy of examples/ingress-hosts.yaml."""
    _create_namespace(stack, name)
    stack.cluster.kubectl(
        "annotate", "--overwrite", "namespace", name, f"kubeforge.io/domains={name}.example.com"
    )
    deployment = support.web_deployment(name)
    # On a busy computer, a missed probe would look like an outage of the gateway.
    deployment["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["timeoutSeconds"] = 30
    stack.cluster.apply(deployment, service(name), namespace=name)


def _documents() -> list[Object]:
    blocks = re.findall(r"^```yaml\n(.*?)^```", _PAGE.read_text(), re.S | re.M)
    return [document for block in blocks for document in yaml.safe_load_all(block)]


def _manifest(stack: Stack, kind: str, name: str) -> Object:
    """An object of the page. An issuer gets Pebble's address and CA."""
    [found] = (item for item in _documents() if item.get("kind") == kind and item["metadata"]["name"] == name)
    if kind.endswith("Issuer"):
        found["spec"]["acme"] |= stack.memory["pebble"]["issuer"]
    return found


def _renamed(value: Object, **names: str) -> Object:
    text = re.sub(rf"\b({'|'.join(names)})\b", lambda match: names[match[0]], json.dumps(value))
    renamed: Object = json.loads(text)
    return renamed


def _issuer(stack: Stack, solver: Object) -> Object:
    issuer = _manifest(stack, "ClusterIssuer", "letsencrypt") | {"kind": "Issuer"}
    issuer["spec"]["acme"]["solvers"] = [{"http01": solver}]
    return issuer


def _renamed_ingress(stack: Stack, name: str, annotations: Object) -> Object:
    ingress = _renamed(_manifest(stack, "Ingress", "hello"), hello=name)
    ingress["metadata"]["annotations"] = {"cert-manager.io/issuer": "letsencrypt", **annotations}
    return ingress


def _start_pebble(stack: Stack) -> None:
    records = {f"{name}.example.com": ADDRESS for name in _HOSTS} | {"pebble.example.com": stack.host_address}
    stack.cleanup.enter_context(name_server.serve(name_server.bind(stack.host_address, 53), records))
    directory = stack.directory / "pebble"
    directory.mkdir()
    for name, data in tls_secret(directory, "pebble.example.com")["data"].items():
        (directory / name).write_bytes(base64.b64decode(data))
    port, management_port = support.free_port(stack), support.free_port(stack)
    config = {
        "listenAddress": f"{stack.host_address}:{port}",
        "managementListenAddress": f"{stack.host_address}:{management_port}",
        "certificate": str(directory / "tls.crt"),
        "privateKey": str(directory / "tls.key"),
        "httpPort": 80,
        "tlsPort": 443,
    }
    (directory / "config.json").write_text(json.dumps({"pebble": config}))
    command = ("pebble", "-config", str(directory / "config.json"), "-dnsserver", f"{stack.host_address}:53")
    # Every renewal needs a new challenge.
    environment = os.environ | {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    support.start_server(stack, *command, port=management_port, environment=environment)
    context = ssl.create_default_context(cafile=directory / "ca.crt")
    context.check_hostname = False
    with contextlib.closing(
        http.client.HTTPSConnection(stack.host_address, management_port, timeout=10, context=context)
    ) as connection:
        connection.request("GET", "/roots/0")
        root = connection.getresponse().read().decode()
    stack.memory["pebble"] = {
        "issuer": {
            "server": f"https://pebble.example.com:{port}/dir",
            "caBundle": base64.b64encode((directory / "ca.crt").read_bytes()).decode(),
        },
        "trust": ssl.create_default_context(cadata=root),
    }
