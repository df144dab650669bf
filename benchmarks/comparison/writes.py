"""The writes of a cluster with operators, a gateway and admission control, on the API server of `api.py`.

Built-in objects are updated with protobuf and custom resources with JSON, as client-go does. An update sends
back what the server has stored, with one change, and must result in a new ``resourceVersion``.
"""

import itertools
from collections.abc import Callable, Sequence
from pathlib import Path

from comparison import admission, api, client, custom_objects
from comparison.client import JSON, PROTOBUF, Job, Request, write
from comparison.side import Failure, Side
from control_plane.api import protobuf
from tests.component.apiserver.running_server import RunningServer
from tests.support import dataset
from tests.support.dataset import Object

TITLE, PROGRAM, PEER = api.TITLE, api.PROGRAM, api.PEER
NEEDS_ROOT = False
ROWS = {
    "lease": "Update a Lease, protobuf",
    "endpointslice": "Update an EndpointSlice with 100 endpoints, protobuf",
    "large-create": "Create a 37 kB custom resource with a large schema",
    "large-update": "Update it",
    "large-status": "Update its status",
    "httproute": "Create an HTTPRoute, with its CEL rules",
    "webhooks": "Create a pod behind a mutating and a validating webhook",
    "policies": "Create a pod behind five ValidatingAdmissionPolicies",
}
_WARM_UP_REQUESTS = 4
_NAMESPACE = dataset.NAMESPACES[0]


def run(side: Side, directory: Path) -> None:
    with api.measured_server(side, directory) as (server, send):
        steps = Steps(side, server, send)
        for step in (
            *(steps.lease, steps.endpointslice, steps.large),
            *(steps.httproute, steps.webhooks, steps.policies),
        ):
            if side.has_selected_rows(step.__name__):
                step()


class Steps:
    """Each public method measures the rows that start with its name."""

    def __init__(self, side: Side, server: RunningServer, send: client.Send) -> None:
        self.side, self.server, self.send_job = side, server, send

    def lease(self) -> None:
        def renew(lease: Object) -> None:
            lease["spec"]["renewTime"] = "2026-01-15T08:30:10.654321Z"

        spec = {"leaseDurationSeconds": 40, "renewTime": "2026-01-15T08:30:00.123456Z"}
        leases = [
            {
                "apiVersion": "coordination.k8s.io/v1",
                "kind": "Lease",
                "metadata": {"name": f"node-{number}", "namespace": _NAMESPACE},
                "spec": {**spec, "holderIdentity": f"node-{number}"},
            }
            for number in self._numbers(1000)
        ]
        self.send_job(Job(api.create_requests(leases)))
        self._measure_updates("lease", leases, renew, PROTOBUF)

    def endpointslice(self) -> None:
        def make_one_unready(endpoint_slice: Object) -> None:
            endpoint_slice["endpoints"][50]["conditions"] |= {"ready": False, "serving": False}

        scale = 100 * len(self._numbers(200)) / dataset.ENDPOINTS
        _, *slices = dataset.Dataset(scale=scale).service_with_endpoints()
        self.send_job(Job(api.create_requests(slices)))
        self._measure_updates("endpointslice", slices, make_one_unready, PROTOBUF)

    def large(self) -> None:
        def scale_one_component(item: Object) -> None:
            item["spec"]["components"][0]["replicas"] += 1

        def report_status(item: Object) -> None:
            item["status"] = custom_objects.stack_status(item)

        items = list(itertools.islice(custom_objects.stacks(_NAMESPACE), len(self._numbers(60))))
        self._install_crd(custom_objects.stack_crd(), items[0])
        self._measure("large-create", api.create_requests(items))
        self._measure_updates("large-update", items, scale_one_component)
        self._measure_updates("large-status", items, report_status, subresource="/status")

    def httproute(self) -> None:
        routes = [custom_objects.http_route(_NAMESPACE, number) for number in self._numbers(200)]
        self._install_crd(custom_objects.http_route_crd(), routes[0])
        self._measure("httproute", api.create_requests(routes))

    def webhooks(self) -> None:
        with admission.webhook_server(self.server.authority) as webhook:
            pods = self._pods_behind(webhook.configurations(), admission.WEBHOOK_NAMESPACE)
            self.side.wait(lambda: self._dry_run(pods[0]) and len(webhook.calls) == 2, "webhooks are called")
            webhook.calls.clear()
            self._measure("webhooks", api.create_requests(pods))
            if [len(calls) for calls in webhook.calls.values()] != [len(pods)] * 2:
                raise Failure("The API server did not call each webhook once for each pod.")
        if not all(admission.INJECTED_LABEL in pod["metadata"]["labels"] for pod in self._stored(pods)):
            raise Failure("The API server did not apply the mutating webhook's patch.")

    def policies(self) -> None:
        pods = self._pods_behind(admission.policies(), admission.POLICY_NAMESPACE)
        violations = admission.violating_pods(pods[0])
        self.side.wait(lambda: not any(map(self._dry_run, violations)), "every policy is enforced")
        self._measure("policies", api.create_requests(pods))

    def _numbers(self, count: int) -> range:
        return range(self.side.scaled(count, 10) + _WARM_UP_REQUESTS)

    def _dry_run(self, item: Object) -> bool:
        """Returns whether the server would create the object."""
        return self.server.admin.post(f"{dataset.collection_path(item)}?dryRun=All", item).status == 201

    def _install_crd(self, crd: Object, example: Object) -> None:
        self.send_job(Job(api.create_requests([crd])))
        collection = dataset.collection_path(example)
        self.side.wait(lambda: self.server.admin.get(collection).status == 200, "the CRD is served")

    def _pods_behind(self, configurations: Sequence[Object], namespace: str) -> list[Object]:
        self.send_job(Job(api.create_requests(configurations), clients=1))
        seed = dataset.NAMESPACES.index(namespace)  # The server must not have seen these pods in another row.
        pods = list(dataset.Dataset(seed, len(self._numbers(500)) / dataset.PODS).pods())
        for pod in pods:
            pod["metadata"]["namespace"] = namespace
        return pods

    def _stored(self, items: Sequence[Object]) -> list[Object]:
        """Returns the server's copies of ``items``, which are all the objects of one collection."""
        stored = self.server.admin.get(dataset.collection_path(items[0])).json["items"]
        if len(stored) != len(items):
            raise Failure(f"The API server has {len(stored)} of {len(items)} {items[0]['kind']} objects.")
        return [{"apiVersion": items[0]["apiVersion"], "kind": items[0]["kind"], **item} for item in stored]

    def _measure(self, row: str, requests: Sequence[Request]) -> None:
        """Leaves out the first requests, for which both servers compile schemas and expressions."""
        self.send_job(Job(requests[:_WARM_UP_REQUESTS], clients=1))
        self.side.settle()
        with self.side.measure_cpu(row, len(requests) - _WARM_UP_REQUESTS):
            self.send_job(Job(requests[_WARM_UP_REQUESTS:]))

    def _measure_updates(
        self,
        row: str,
        items: Sequence[Object],
        change: Callable[[Object], None],
        media: str = JSON,
        subresource: str = "",
    ) -> None:
        requests, old_versions = [], set()
        for item in self._stored(items):
            old_versions.add(item["metadata"]["resourceVersion"])
            change(item)
            body = protobuf.encode(item) if media == PROTOBUF else item
            requests.append(write("PUT", api.path_of(item) + subresource, body, media))
        self._measure(row, requests)
        if any(item["metadata"]["resourceVersion"] in old_versions for item in self._stored(items)):
            raise Failure(f"An update of the row {row} changed nothing.")
