"""A fake DRA driver for the kubelet, built on the official gRPC library.

``calls`` has the method and ResourceClaim of every call. ``refuses`` is the error for the next calls.
"""

from collections.abc import Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc

from control_plane.node.kubelet.resource_claims.proto import dra_pb2 as dra
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from tests.component.kubelet.change_notifier import ChangeNotifier

NAME = "cards.test"


class ClaimDriver:
    def __init__(self, kubelet: Path, root: str = "") -> None:
        """``root``: where this process finds the files of the kubelet's machine."""
        self._root = root
        self.calls: list[tuple[str, str]] = []
        self.registration_statuses: list[registration.RegistrationStatus] = []
        self.error_message = ""
        self.versions = ["v1.DRAPlugin", "v1beta1.DRAPlugin", "v1.DRAResourceHealth"]
        self._healths: dict[str, dra.DeviceHealth] = {}
        self._notifier = ChangeNotifier()
        self.cdi: list[str] = []
        self.share_id: str | None = None
        self.fails_notifications = False
        self._socket = kubelet / "plugins" / NAME / "dra.sock"
        self._registration = kubelet / "plugins_registry" / f"{NAME}-reg.sock"
        self._servers: list[grpc.Server] = []

    def start(self) -> None:
        self._notifier = ChangeNotifier()
        self._serve(
            self._socket,
            "k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin",
            {
                "NodePrepareResources": (self._prepare_resources, dra.NodePrepareResourcesRequest),
                "NodeUnprepareResources": (self._unprepare_resources, dra.NodeUnprepareResourcesRequest),
            },
            {"v1.DRAResourceHealth": self._watch_resources},
        )
        self._serve(
            self._registration,
            "pluginregistration.Registration",
            {
                "GetInfo": (self._get_plugin_info, registration.InfoRequest),
                "NotifyRegistrationStatus": (
                    self._notify_registration_status,
                    registration.RegistrationStatus,
                ),
            },
        )

    def stop(self) -> None:
        self._notifier.end()
        for server in self._servers:
            server.stop(0).wait()
        self._servers = []
        for socket in (self._socket, self._registration):
            Path(f"{self._root}{socket}").unlink(missing_ok=True)

    def _watch_resources(self, _: bytes, context: Any) -> Iterator[dra.NodeWatchResourcesResponse]:
        for _change in self._notifier.changes(context):
            yield dra.NodeWatchResourcesResponse(devices=list(self._healths.values()))

    def report_health(self, device: str, health: int, message: str = "") -> None:
        """Reports a device's health: 1 is healthy, 2 is unhealthy."""
        identifier = {"pool_name": "p", "device_name": device}
        self._healths[device] = dra.DeviceHealth(device=identifier, health=health, message=message)
        self._notifier.notify()

    def _serve(
        self,
        socket: Path,
        service: str,
        methods: dict[str, tuple[Any, Any]],
        watches: dict[str, Any] | None = None,
    ) -> None:
        socket = Path(f"{self._root}{socket}")
        socket.parent.mkdir(parents=True, exist_ok=True)
        handlers = {
            name: grpc.unary_unary_rpc_method_handler(
                method, request.FromString, lambda response: response.SerializeToString()
            )
            for name, (method, request) in methods.items()
        }
        server = grpc.server(futures.ThreadPoolExecutor(4))
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, handlers),))
        for name, method in (watches or {}).items():
            watch = grpc.unary_stream_rpc_method_handler(
                method, bytes, lambda response: response.SerializeToString()
            )
            server.add_generic_rpc_handlers(
                (grpc.method_handlers_generic_handler(name, {"NodeWatchResources": watch}),)
            )
        server.add_insecure_port(f"unix://{socket}")
        server.start()
        self._servers.append(server)

    def _get_plugin_info(self, _: Any, context: Any) -> registration.PluginInfo:
        return registration.PluginInfo(
            type="DRAPlugin", name=NAME, endpoint=str(self._socket), supported_versions=self.versions
        )

    def _notify_registration_status(
        self, status: Any, context: Any
    ) -> registration.RegistrationStatusResponse:
        if self.fails_notifications:
            context.abort(grpc.StatusCode.UNAVAILABLE, "not ready")
        self.registration_statuses.append(status)
        return registration.RegistrationStatusResponse()

    def _prepare_resources(self, request: Any, _: Any) -> dra.NodePrepareResourcesResponse:
        response = dra.NodePrepareResourcesResponse()
        for claim in request.claims:
            self.calls.append(("prepare", claim.name))
            claim_result = response.claims[claim.uid]
            claim_result.error = self.error_message
            for request_name, device in (("big", "card0"), ("small", "card1")):
                claim_result.devices.add(
                    request_names=[request_name],
                    pool_name="p",
                    device_name=device,
                    cdi_device_ids=self.cdi,
                    share_id=self.share_id,
                )
        return response

    def _unprepare_resources(self, request: Any, _: Any) -> dra.NodeUnprepareResourcesResponse:
        response = dra.NodeUnprepareResourcesResponse()
        for claim in request.claims:
            self.calls.append(("unprepare", claim.name))
            response.claims[claim.uid].error = self.error_message
        return response
