"""Maintains Endpoints objects for clients that do not support EndpointSlices.

Source: k8s.io/kubernetes/pkg/controller/endpoint.
"""

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    annotations_of,
    is_equivalent,
    key_of,
    labels_of,
    metadata,
    uid_of,
)
from control_plane.api.resources import ENDPOINTS
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import is_namespace_terminating
from control_plane.controller_manager.service import pod_endpoints
from control_plane.controller_manager.service.pod_tracker import ServiceController

#: Old clients elect leaders with Endpoints objects that have no Service.
_LEADER_RECORD = "control-plane.alpha.kubernetes.io/leader"


class EndpointsController(ServiceController[pod_endpoints.Address]):
    """Writes one Endpoints object for each Service that has a selector."""

    source = "endpoint-controller"
    workers = "concurrent-endpoint-syncs"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context, context.options.endpoint_updates_batch_period)
        self._endpoints_informer: Informer[v1.Endpoints] = context.informers.informer(ENDPOINTS)
        self._endpoints_informer.add_handler(on_delete=lambda item: self._controller.enqueue(key_of(item)))

    async def run(self) -> None:
        for informer in (self._service_informer, self._pod_informer, self._endpoints_informer):
            await informer.wait_for_sync()
        for endpoints in self._endpoints_informer.lister.list():
            # Its Service may have been deleted while no controller was running.
            if _LEADER_RECORD not in annotations_of(endpoints):
                self._controller.enqueue(key_of(endpoints))
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        service = self._service_informer.lister.get_by_key(key)
        current_endpoints = self._endpoints_informer.lister.get_by_key(key)
        if service is None:
            self._forget_service(key)
            if current_endpoints is not None:
                await self._delete_endpoints(current_endpoints)
            return None
        if service["spec"].get("type") == "ExternalName" or not service["spec"].get("selector"):
            self._forget_service(key)
            return None
        addresses, trigger_time = self._members_and_trigger_time(key, service)
        subsets, is_truncated = pod_endpoints.truncate_subsets(pod_endpoints.build_subsets(addresses))
        labels = {
            **{
                name: value
                for name, value in labels_of(service).items()
                if name != pod_endpoints.HEADLESS_LABEL
            },
            "endpoints.kubernetes.io/managed-by": "endpoint-controller",
        }
        if pod_endpoints.is_headless(service):
            labels[pod_endpoints.HEADLESS_LABEL] = ""
        if current_endpoints is None:
            body: v1.Endpoints = {
                "apiVersion": "v1",
                "kind": "Endpoints",
                "metadata": {
                    "name": key.name,
                    "namespace": key.namespace,
                    "labels": labels,
                    "annotations": pod_endpoints.endpoints_annotations(
                        {}, trigger_time, truncated=is_truncated
                    ),
                },
            }
            if subsets:
                body["subsets"] = subsets
            try:
                self._endpoints_informer.cache_own_write(await self._client.create(ENDPOINTS, body))
            except StatusError as error:
                if is_already_exists(error):
                    # An earlier sync created it and the cache is stale, so retry shortly.
                    return 0.05
                if not (is_not_found(error) or is_namespace_terminating(error)):
                    message = f"Failed to create endpoint for service {key}: {error.message}"
                    self._recorder.event(body, "Warning", "FailedToCreateEndpoint", message)
                    raise
            return None
        if (
            is_equivalent(current_endpoints.get("subsets") or [], subsets)
            and dict(labels_of(current_endpoints)) == labels
            and pod_endpoints.is_marked_truncated(current_endpoints) == is_truncated
        ):
            return None
        annotations = pod_endpoints.endpoints_annotations(
            annotations_of(current_endpoints), trigger_time, truncated=is_truncated
        )
        meta: v1.ObjectMeta = {**metadata(current_endpoints), "labels": labels, "annotations": annotations}
        body = {**current_endpoints, "metadata": meta, "subsets": subsets}
        try:
            self._endpoints_informer.cache_own_write(await self._client.update(ENDPOINTS, body))
        except StatusError as error:
            message = f"Failed to update endpoint {key}: {error.message}"
            typed_endpoints = {"apiVersion": "v1", "kind": "Endpoints", **body}
            self._recorder.event(typed_endpoints, "Warning", "FailedToUpdateEndpoint", message)
            raise
        return None

    def _build_member(self, service: v1.Service, pod: v1.Pod) -> pod_endpoints.Address | None:
        publish_not_ready = bool(service["spec"].get("publishNotReadyAddresses"))
        return (
            pod_endpoints.pod_to_endpoint_address(service, pod)
            if pod_endpoints.should_pod_be_in_endpoints(pod, include_terminating=publish_not_ready)
            else None
        )

    async def _delete_endpoints(self, endpoints: v1.Endpoints) -> None:
        key = key_of(endpoints)
        try:
            await self._client.delete(ENDPOINTS, key.name, key.namespace, uid=uid_of(endpoints))
        except StatusError as error:
            if not is_not_found(error):
                raise
