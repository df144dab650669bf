"""A host that two namespaces serve, for the test of upgrades."""

import contextlib
import http.client

from tests.e2e.cluster import Cluster, eventually
from tests.e2e.upgrade_traffic import NAMESPACE

HOST, NEIGHBOR = "shared.example", "neighbor"


def publish(cluster: Cluster) -> None:
    cluster.kubectl("create", "namespace", NEIGHBOR)
    for namespace, path in ((NAMESPACE, "/*"), (NEIGHBOR, "/blog*")):
        rule = f"--rule={HOST}{path}=web:80"
        cluster.kubectl("-n", namespace, "create", "ingress", "shared", "--class=kubeforge", rule)
    expect_both_namespaces(cluster)


def expect_both_namespaces(cluster: Cluster) -> None:
    """The neighbor has no Service, so its path returns 503 for as long as it has the path."""

    def status_of(path: str) -> int:
        with contextlib.closing(
            http.client.HTTPConnection(cluster.addresses["w1"], timeout=15)
        ) as connection:
            try:
                connection.request("GET", path, headers={"Host": HOST})
                return connection.getresponse().status
            except OSError, http.client.HTTPException:
                return 0

    eventually(
        lambda: [status_of("/"), status_of("/blog")],
        lambda statuses: statuses == [200, 503],
        what="the paths of both namespaces",
    )
