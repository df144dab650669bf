"""cert-manager issues certificates for Ingresses from a private CA, and the gateway serves them."""

import base64
import contextlib
import functools
import http.client
import socket
import ssl

from tests.e2e.cluster import Object, eventually, service
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

API = "cert-manager.io/v1"
NAMESPACE = "websites"


def addons(stack: Stack) -> list[Object]:
    chart = stack.chart("cert-manager", repository="https://charts.jetstack.io", version="v1.21.1")
    chart["values"] = {"crds": {"enabled": True}}
    return [{"name": "cert-manager", "namespace": "cert-manager", "chart": chart, "timeout": support.TIMEOUT}]


def use(stack: Stack) -> None:
    cluster = stack.cluster
    support.create_namespace(stack, NAMESPACE)
    self_signed = resource(API, "Issuer", "self-signed", spec={"selfSigned": {}})
    support.wait_for_webhook(stack, _certificate("valid", dnsNames=["valid.example"]), namespace=NAMESPACE)

    # The CRD's schema allows a certificate for no name at all, so only the webhook can reject it.
    rejected = support.dry_run(stack, _certificate("nameless"), namespace=NAMESPACE)
    assert 'admission webhook "webhook.cert-manager.io" denied the request' in rejected.stderr, rejected

    if "cert-manager" not in stack.memory:
        cluster.apply(
            self_signed,
            _certificate("ca", isCA=True, commonName="Websites CA"),
            resource(API, "Issuer", "ca", spec={"ca": {"secretName": "ca"}}),
            support.web_deployment("web"),
            service("web"),
            namespace=NAMESPACE,
        )
        cluster.wait("certificate/ca", condition="condition=Ready", namespace=NAMESPACE, seconds=SECONDS)
        ca = base64.b64decode(cluster.get("secret", "ca", namespace=NAMESPACE)["data"]["tls.crt"]).decode()
        stack.memory["cert-manager"] = {"ca": ca, "sites": []}

    memory = stack.memory["cert-manager"]
    memory["sites"].append(f"site-{stack.round}")
    cluster.apply(_ingress(memory["sites"][-1]), namespace=NAMESPACE)
    context = ssl.create_default_context(cadata=memory["ca"])
    for site in memory["sites"]:
        eventually(
            functools.partial(_responses, stack, site, context),
            lambda responses: bool(responses) and all(text.startswith("web-") for text in responses.values()),
            seconds=SECONDS,
            what=f"verified HTTPS responses from every address of {site}",
        )


def _certificate(name: str, **spec: object) -> Object:
    fields = {"secretName": name, "issuerRef": {"name": "self-signed"}, **spec}
    return resource(API, "Certificate", name, spec=fields)


def _ingress(site: str) -> Object:
    """An Ingress for which cert-manager creates the Certificate."""
    host, backend = f"{site}.example", {"service": {"name": "web", "port": {"number": 80}}}
    spec = {
        "tls": [{"hosts": [host], "secretName": site}],
        "rules": [
            {"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
        ],
    }
    ingress = resource("networking.k8s.io/v1", "Ingress", site, spec=spec)
    ingress["metadata"]["annotations"] = {"cert-manager.io/issuer": "ca"}
    return ingress


def _responses(stack: Stack, site: str, context: ssl.SSLContext) -> dict[str, str]:
    """The response or the error from each address in the Ingress's status."""
    balancer = support.status(stack, "ingress", site, namespace=NAMESPACE).get("loadBalancer", {})
    return {
        entry["ip"]: _get(entry["ip"], f"{site}.example", context) for entry in balancer.get("ingress", [])
    }


def _get(address: str, host: str, context: ssl.SSLContext) -> str:
    try:
        with contextlib.closing(http.client.HTTPSConnection(host)) as connection:
            plain = socket.create_connection((address, 443), 10)
            connection.sock = context.wrap_socket(plain, server_hostname=host)
            connection.request("GET", "/")
            response = connection.getresponse()
            return response.read().decode().strip() if response.status == 200 else f"status {response.status}"
    except (OSError, http.client.HTTPException) as error:
        return f"failed: {error!r}"
