"""Only the installer can change cluster IPs and podCIDRs, and IPAddresses follow whatever happens."""

import ipaddress

import pytest

from control_plane.api import address_reassignment
from tests.component.apiserver.running_server import RunningServer

QUERY = f"?{address_reassignment.PARAMETER}=true"
ALIAS = address_reassignment.alias_names("web")[0]


class Services:
    def __init__(self, server: RunningServer, namespace: str) -> None:
        self.admin, self.path = server.admin, f"/api/v1/namespaces/{namespace}/services"
        # The other Service has shown that its address is free.
        self.old, self.new = (self.create(name).json["spec"]["clusterIP"] for name in ("web", "other"))
        self.delete("other")

    def create(self, name: str, query: str = "", **spec):
        body = {"metadata": {"name": name}, "spec": {"ports": [{"port": 80}], **spec}}
        return self.admin.post(self.path + query, body)

    def delete(self, name: str) -> None:
        assert self.admin.request("DELETE", f"{self.path}/{name}").status == 200

    def move(self, address: str, query: str = QUERY, client=None, **spec):
        service = self.admin.get(f"{self.path}/web").json
        service["spec"] |= {"clusterIP": address, "clusterIPs": [address], **spec}
        return (client or self.admin).request("PUT", f"{self.path}/web{query}", service)

    def holders(self) -> list[str | None]:
        responses = (
            self.admin.get(f"/apis/networking.k8s.io/v1/ipaddresses/{ip}") for ip in (self.old, self.new)
        )
        return [item.json["spec"]["parentRef"]["name"] if item.status == 200 else None for item in responses]


@pytest.fixture
def services(apiserver: RunningServer, namespace: str) -> Services:
    return Services(apiserver, namespace)


def test_cluster_admin_role_is_not_enough(
    apiserver: RunningServer, namespace: str, services: Services
) -> None:
    subjects = [{"kind": "User", "name": namespace}]
    binding = {
        "metadata": {"name": namespace},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": subjects,
    }
    assert (
        apiserver.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
    )
    user = apiserver.user(namespace)
    for response in (services.move(services.new, client=user), services.move(services.new, query="")):
        assert response.status == 422 and "may not change once set" in response.json["message"]
    alias = {"metadata": {"name": ALIAS}, "spec": {"ports": [{"port": 80}], "clusterIP": services.old}}
    assert "already allocated" in user.post(services.path + QUERY, alias).json["message"]
    assert services.holders() == ["web", None]

    node = apiserver.admin.post(
        "/api/v1/nodes", {"metadata": {"name": namespace}, "spec": {"podCIDR": "10.1.0.0/24"}}
    ).json
    path, moved = f"/api/v1/nodes/{namespace}", node | {"spec": {"podCIDR": "10.2.0.0/24"}}
    for client, query, body in (
        (user, QUERY, moved),
        (apiserver.admin, "", moved),
        (apiserver.admin, QUERY, node | {"spec": {}}),
    ):
        assert client.request("PUT", path + query, body).status == 422
    assert apiserver.admin.request("PUT", path + QUERY, moved).json["spec"]["podCIDRs"] == ["10.2.0.0/24"]
    apiserver.admin.request("DELETE", path)


def test_address_stays_allocated_until_its_last_holder_is_gone(services: Services) -> None:
    assert services.create("stranger", QUERY, clusterIP=services.old).status == 422
    assert services.create(ALIAS, QUERY, clusterIP=services.old).status == 201
    services.delete(ALIAS)
    assert services.holders() == ["web", None]
    # The second request fails, and must not take the first one's share back.
    assert [services.create(ALIAS, QUERY, clusterIP=services.old).status for _ in range(2)] == [201, 409]
    assert services.move(services.new).status == 200
    assert services.holders() == [ALIAS, "web"]
    assert services.move(services.old).status == 200
    services.delete(ALIAS)
    assert services.holders() == ["web", None]
    services.delete("web")
    assert services.holders() == [None, None]


def test_move_that_fails_leaves_the_allocations_alone(services: Services) -> None:
    assert services.move(services.new, f"{QUERY}&dryRun=All").status == 200
    assert services.move(services.new, sessionAffinity="Sometimes").status == 422
    for address in ("None", "192.0.2.1", str(ipaddress.IPv6Address(1))):
        assert services.move(address).status == 422
    assert services.holders() == ["web", None]
    assert services.create("other", clusterIP=services.new).status == 201
    assert "already allocated" in services.move(services.new).json["message"]
    assert services.holders() == ["web", "other"]
