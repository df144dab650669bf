"""Scenarios of the controllers for Services, Ingresses and Gateways."""

from tests.interleavings.cluster import KUBELETS
from tests.interleavings.scenarios.manifests import crd, manifest, node, pod
from tests.interleavings.user import User, scenario

_GATEWAY = {"gateway": "nodes"}


def service(**spec) -> dict:
    return manifest("Service", "web", spec={"ports": [{"port": 80}], **spec})


async def _replace_backend(user: User):
    await user.given(node("a"))
    await user.create(service(selector={"app": "web"}), pod("old"))
    await user.wait()
    await user.delete("Pod/old")
    await user.create(pod("new"))


def _is_only_the_new_pod(user: User, addresses: list) -> bool:
    return [address["targetRef"]["uid"] for address in addresses or ()] == [user.owner("Pod/new")["uid"]]


@scenario("endpoints-controller", "endpointslice-controller", others=(KUBELETS,))
async def service_replaced(user: User):
    await user.given(node("a"), pod("old", "old"), pod("new"))
    await user.create(service(selector={"app": "old"}))
    await user.wait()
    await user.delete("Service/web")
    await user.create(service(selector={"app": "web"}))
    user.expect("Endpoints/web", "subsets.0.addresses", lambda found: _is_only_the_new_pod(user, found))
    user.expect("EndpointSlice", "endpoints.0.targetRef.name", ["new"])


@scenario("endpoints-controller", others=(KUBELETS,))
async def endpoints(user: User):
    await _replace_backend(user)
    user.expect("Endpoints/web", "subsets.0.addresses", lambda found: _is_only_the_new_pod(user, found))


@scenario("endpointslice-controller", others=(KUBELETS,))
async def endpoint_slices(user: User):
    await _replace_backend(user)
    user.expect(
        "EndpointSlice", "endpoints", lambda found: len(found) == 1 and _is_only_the_new_pod(user, *found)
    )


# The API server deletes a Service's Endpoints with it.
@scenario("endpointslice-mirroring-controller", irreplaceable="Service")
async def endpoint_slice_mirroring(user: User):
    def subsets(address: str) -> list[dict]:
        return [{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]

    await user.create(service(), manifest("Endpoints", "web", subsets=subsets("192.0.2.10")))
    await user.wait()
    await user.change("Endpoints/web", subsets=subsets("192.0.2.11"))
    user.expect("EndpointSlice", "endpoints.0.addresses", [["192.0.2.11"]])


@scenario("service-cidr-controller", irreplaceable=".")
async def service_cidr(user: User):
    await user.create(manifest("ServiceCIDR", "extra", spec={"cidrs": ["10.97.0.0/24"]}))
    await user.wait(30)
    await user.create(service(clusterIP="10.97.0.9"))
    for name in ("ServiceCIDR/extra", "Service/web"):
        await user.wait()
        await user.delete(name)
    user.expect_gone("ServiceCIDR/extra")


@scenario("gateway-controller", others=(KUBELETS,), flags=_GATEWAY)
async def ingress(user: User):
    await user.given(node("a"), service())
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    spec = {
        "ingressClassName": "kubeforge",
        "defaultBackend": backend,
        "tls": [{"secretName": "certificate"}],
    }
    await user.create(manifest("Ingress", "web", spec=spec))
    user.expect("Ingress/web", "status.loadBalancer.ingress", bool)
    user.expect_count("Role", 1)


@scenario("gateway-api-controller", others=(KUBELETS,), flags=_GATEWAY)
async def gateway(user: User):
    group = "gateway.networking.k8s.io"
    await user.given(
        node("a"),
        service(),
        crd(group, "GatewayClass", "gatewayclasses", "Cluster"),
        crd(group, "Gateway", "gateways"),
        crd(group, "HTTPRoute", "httproutes"),
    )
    await user.wait()
    version = {"apiVersion": f"{group}/v1"}
    listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
    route = {"parentRefs": [{"name": "web"}], "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}
    await user.create(
        manifest("Gateway", "web", spec={"gatewayClassName": "kubeforge", "listeners": listeners}, **version),
        manifest("HTTPRoute", "web", spec={"hostnames": ["web.example.test"], **route}, **version),
    )
    user.expect("Gateway/web", "status.conditions.Accepted.status", "True")
    user.expect("HTTPRoute/web", "status.parents.0.conditions.Accepted.status", "True")
