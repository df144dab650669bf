"""A GPU-like device plugin that gives containers a device, a tools directory and a variable.

It uses the official gRPC library. ``calls`` has the kubelet's requests.
"""

from collections.abc import Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc

from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as api
from tests.component.kubelet.change_notifier import ChangeNotifier

RESOURCE = "gpu.test/card"
VARIABLE = "VISIBLE_CARDS"


class DevicePlugin:
    def __init__(self, directory: Path, devices: dict[str, str], tools: Path) -> None:
        self.devices = devices
        self.calls: list[tuple[str, Any]] = []
        self.error_message = ""
        self.cdi: list[str] = []
        self._folder, self._tools = directory, tools
        self._notifier = ChangeNotifier()
        self._server: grpc.Server | None = None

    def start(self, **overrides: str) -> None:
        """Serves, then registers with the kubelet. Raises: grpc.RpcError."""
        self.serve()
        request = {"version": "v1beta1", "endpoint": "cards.sock", "resource_name": RESOURCE, **overrides}
        with grpc.insecure_channel(f"unix://{self._folder}/kubelet.sock") as channel:
            register = channel.unary_unary(
                "/v1beta1.Registration/Register", api.RegisterRequest.SerializeToString, api.Empty.FromString
            )
            register(api.RegisterRequest(**request), timeout=10)

    def serve(self) -> str:
        """Starts serving and returns the socket."""
        methods = {
            "GetDevicePluginOptions": grpc.unary_unary_rpc_method_handler(
                self._get_options, api.Empty.FromString, api.DevicePluginOptions.SerializeToString
            ),
            "ListAndWatch": grpc.unary_stream_rpc_method_handler(
                self._list_and_watch, api.Empty.FromString, api.ListAndWatchResponse.SerializeToString
            ),
            "Allocate": grpc.unary_unary_rpc_method_handler(
                self._allocate, api.AllocateRequest.FromString, api.AllocateResponse.SerializeToString
            ),
            "GetPreferredAllocation": grpc.unary_unary_rpc_method_handler(
                self._get_preferred_allocation,
                api.PreferredAllocationRequest.FromString,
                api.PreferredAllocationResponse.SerializeToString,
            ),
            "PreStartContainer": grpc.unary_unary_rpc_method_handler(
                self._pre_start_container,
                api.PreStartContainerRequest.FromString,
                api.PreStartContainerResponse.SerializeToString,
            ),
        }
        self._notifier = ChangeNotifier()
        self._server = grpc.server(futures.ThreadPoolExecutor(4))
        handler = grpc.method_handlers_generic_handler("v1beta1.DevicePlugin", methods)
        self._server.add_generic_rpc_handlers((handler,))
        socket = f"{self._folder}/cards.sock"
        self._server.add_insecure_port(f"unix://{socket}")
        self._server.start()
        return socket

    def stop(self) -> None:
        assert self._server is not None
        self._notifier.end()
        self._server.stop(0).wait()

    def set_device_health(self, device: str, health: str) -> None:
        self.devices[device] = health
        self._notifier.notify()

    def _get_options(self, _: Any, __: Any) -> api.DevicePluginOptions:
        return api.DevicePluginOptions(pre_start_required=True, get_preferred_allocation_available=True)

    def _list_and_watch(self, _: Any, context: grpc.ServicerContext) -> Iterator[api.ListAndWatchResponse]:
        for _change in self._notifier.changes(context):
            device_list = [api.Device(ID=name, health=health) for name, health in self.devices.items()]
            yield api.ListAndWatchResponse(devices=device_list)

    def _allocate(self, request: Any, context: grpc.ServicerContext) -> api.AllocateResponse:
        devices = list(request.container_requests[0].devices_ids)
        self.calls.append(("Allocate", devices))
        if self.error_message:
            context.abort(grpc.StatusCode.INTERNAL, self.error_message)
        response = api.ContainerAllocateResponse(
            envs={VARIABLE: ",".join(devices)},
            mounts=[api.Mount(container_path="/tools", host_path=str(self._tools), read_only=True)],
            devices=[
                api.DeviceSpec(container_path=f"/dev/{name}", host_path="/dev/zero", permissions="rw")
                for name in devices
            ],
            cdi_devices=[api.CDIDevice(name=name) for name in self.cdi],
        )
        return api.AllocateResponse(container_responses=[response])

    def _get_preferred_allocation(self, request: Any, _: Any) -> api.PreferredAllocationResponse:
        container_request = request.container_requests[0]
        preferred = sorted(container_request.available_deviceIDs, reverse=True)[
            : container_request.allocation_size
        ]
        response = api.ContainerPreferredAllocationResponse(deviceIDs=preferred)
        return api.PreferredAllocationResponse(container_responses=[response])

    def _pre_start_container(self, request: Any, _: Any) -> api.PreStartContainerResponse:
        self.calls.append(("PreStartContainer", list(request.devices_ids)))
        return api.PreStartContainerResponse()
