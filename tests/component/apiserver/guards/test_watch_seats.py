"""A watch holds the seats of a list while it sends its initial events, but not for a client that stalls."""

import contextlib
import http.client
import time
from collections.abc import Iterator

from prometheus_client.parser import text_string_to_metric_families

from tests.component.apiserver.running_server import Launcher, RunningServer

MAPS = "/api/v1/namespaces/default/configmaps"
_COUNT = 24


def metric(server: RunningServer, name: str) -> float:
    """A flow control metric of the users without their own FlowSchema."""
    return sum(
        sample.value
        for family in text_string_to_metric_families(server.admin.get("/metrics").body.decode())
        for sample in family.samples
        if sample.name == f"apiserver_flowcontrol_{name}" and sample.labels["flow_schema"] == "global-default"
    )


def wait_until_seats_are_free(server: RunningServer) -> None:
    deadline = time.monotonic() + 50
    while metric(server, "current_executing_seats"):
        assert time.monotonic() < deadline
        time.sleep(0.1)


@contextlib.contextmanager
def watch(server: RunningServer) -> Iterator[http.client.HTTPResponse]:
    client = http.client.HTTPSConnection("127.0.0.1", server.port, context=server.user("ana").context)
    with contextlib.closing(client):
        client.request("GET", f"{MAPS}?watch=1")
        with client.getresponse() as response:
            assert response.status == 200
            yield response


def with_large_objects(apiserver: RunningServer) -> RunningServer:
    """Its ConfigMaps do not fit into a socket's buffers."""
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
    binding = {"metadata": {"name": "ana"}, "roleRef": role, "subjects": [{"kind": "User", "name": "ana"}]}
    path = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings"
    assert apiserver.admin.post(path, binding).status == 201
    for number in range(_COUNT):
        body = {"metadata": {"name": f"m{number}"}, "data": {"k": "v" * 1_000_000}}
        assert apiserver.admin.post(MAPS, body).status == 201
    return apiserver


def test_watch_holds_seats_until_its_initial_events_are_sent(launch: Launcher) -> None:
    server = with_large_objects(launch(request_timeout="10m"))
    with watch(server) as response:
        assert (
            metric(server, "current_executing_seats") > 1
        )  # So few objects cost that much only by their size.
        for _ in range(_COUNT):
            assert response.readline().startswith(b'{"type":"ADDED"')
        assert server.admin.request("DELETE", f"{MAPS}/m0").status == 200
        while not response.readline().startswith(b'{"type":"DELETED"'):
            pass
        assert metric(server, "current_executing_seats") == 0


def test_watch_that_is_not_read_returns_its_seats_and_stays_open(launch: Launcher) -> None:
    periods = {"control_plane.apiserver.filters.flowcontrol.filter._MAX_WAIT_SECONDS": 2}
    server = with_large_objects(launch(periods=periods))
    with watch(server) as response:
        wait_until_seats_are_free(server)
        for _ in range(_COUNT):
            assert response.readline().startswith(b'{"type":"ADDED"')
