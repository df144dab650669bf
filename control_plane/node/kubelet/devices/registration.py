"""Serves ``kubelet.sock``, where device plugins register.

Source: kubernetes pkg/kubelet/cm/devicemanager/plugin/v1beta1/server.go.
"""

import contextlib
import os
import stat
from collections.abc import AsyncIterator, Callable
from typing import Final

from control_plane.api import validation_names
from control_plane.lib.grpc.server import Server
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.devices.plugin import Plugin, PluginFailed
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as api

SOCKET: Final = "kubelet.sock"
_VERSION: Final = "v1beta1"


@contextlib.asynccontextmanager
async def serve_registrations(
    directory: str, register: Callable[[tuple[str, Plugin]], None]
) -> AsyncIterator[None]:
    """Serves registrations, and passes each resource name and plugin to ``register``.

    Raises: OSError.
    """

    async def handle_register(message: bytes) -> bytes:
        request = api.RegisterRequest.FromString(message)
        if problem := registration_rejection_reason(request):
            raise RpcError(Code.UNKNOWN, problem)
        metrics.DEVICE_REGISTRATIONS.labels(request.resource_name).inc()
        try:
            register((request.resource_name, await connect(f"{directory}/{request.endpoint}")))
        except PluginFailed as error:
            raise RpcError(Code.UNKNOWN, str(error)) from error
        return api.Empty().SerializeToString()

    for entry in os.scandir(directory):
        if stat.S_ISSOCK(entry.stat(follow_symlinks=False).st_mode):
            os.unlink(entry.path)
    server = Server({f"/{_VERSION}.Registration/Register": handle_register})
    await server.start(os.path.join(directory, SOCKET))
    try:
        yield
    finally:
        await server.stop()


async def connect(socket: str) -> Plugin:
    """Connects to a plugin before its registration is confirmed, so that it learns of a failure.

    Raises: PluginFailed.
    """
    plugin = Plugin(socket)
    try:
        await plugin.connect()
    except BaseException:
        await plugin.close()
        raise
    return plugin


def registration_rejection_reason(request: api.RegisterRequest) -> str:
    """Returns why a registration is rejected, or an empty string."""
    if request.version != _VERSION:
        return (
            f'requested API version "{request.version}" is not supported by kubelet. Supported version is '
            f'["{_VERSION}"]'
        )
    if not validation_names.is_extended_resource(request.resource_name):
        return f'the ResourceName "{request.resource_name}" is invalid'
    return ""
