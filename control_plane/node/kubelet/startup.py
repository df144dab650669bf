"""Waits for the container runtime and the client certificate.

The waits have no timeout, and return early when the kubelet is stopped.

Source: kubernetes cmd/kubelet/app/server.go (run, buildKubeletClientConfig), pkg/kubelet/kubelet.go
(PreInitRuntimeService), KEP-4033 (KubeletCgroupDriverFromCRI).
"""

import asyncio
import logging
import os
from collections.abc import Coroutine
from typing import Any, Final

import msgspec

from control_plane.client import config as client_config
from control_plane.component_base.flags import UsageError
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.certificates import tls_bootstrap as certificates
from control_plane.node.kubelet.cri import client as cri_client
from control_plane.node.kubelet.options import Options

log = logging.getLogger(__name__)

_RUNTIME_RETRY_SECONDS: Final = 1.0


class RuntimeIdentity(msgspec.Struct, frozen=True):
    """The runtime's name and its containerRuntimeVersion, such as ``containerd://2.1.0``."""

    name: str
    version: str


async def wait_for_runtime(
    runtime: cri_client.RuntimeClient, endpoint: str, clock: Clock, stop: asyncio.Event
) -> RuntimeIdentity | None:
    """Waits for the runtime and returns its identity, or None if ``stop`` is set first."""
    has_logged = False
    while not stop.is_set():
        try:
            version = await runtime.version()
        except cri_client.RuntimeCallError as error:
            if not has_logged:
                log.warning("waiting for %s: %s", endpoint, error)
                has_logged = True
            await clock.sleep(_RUNTIME_RETRY_SECONDS)
            continue
        identity = RuntimeIdentity(
            version.runtime_name, f"{version.runtime_name}://{version.runtime_version}"
        )
        log.info("container runtime %s", identity.version)
        return identity
    return None


async def wait_for_credentials(
    options: Options, clock: Clock, stop: asyncio.Event
) -> client_config.ClientConfig | None:
    """Returns the API client configuration, or None in standalone mode. It waits for TLS bootstrapping."""
    if not options.kubeconfig:
        return None
    try:
        return await run_until_stopped(
            certificates.client_credentials(
                options.kubeconfig,
                options.bootstrap_kubeconfig,
                options.cert_dir,
                options.node_name,
                clock,
            ),
            stop,
        )
    except client_config.ConfigError as error:
        raise UsageError(str(error)) from error


async def detect_cgroup_driver(runtime: cri_client.RuntimeClient, configured: str) -> str:
    """Returns the cgroup driver that the runtime reports, or else the configured one."""
    try:
        response = await runtime.runtime_config()
    except cri_client.RuntimeCallError as error:
        if not error.is_unimplemented:
            log.info("the runtime does not report its cgroup driver: %s", error)
        return configured
    return "cgroupfs" if response.linux.cgroup_driver else "systemd"


async def image_directory(runtime: cri_client.RuntimeClient, root_dir: str) -> str:
    """Returns the runtime's image directory, which may be on a separate filesystem."""
    try:
        filesystems = (await runtime.image_fs_info()).image_filesystems
    except cri_client.RuntimeCallError as error:
        log.warning("the runtime does not report its image filesystem: %s", error)
        return root_dir
    path = filesystems[0].fs_id.mountpoint if filesystems else ""
    return path if os.path.isdir(path) else root_dir


async def writable_layer_directory(runtime: cri_client.RuntimeClient) -> str:
    """Returns the runtime's directory for writable layers, or an empty string if it reports none.

    Source: KEP-4191.
    """
    try:
        filesystems = (await runtime.image_fs_info()).container_filesystems
    except cri_client.RuntimeCallError:
        return ""  # ``image_directory`` has logged it
    return (
        filesystems[0].fs_id.mountpoint
        if filesystems and os.path.isdir(filesystems[0].fs_id.mountpoint)
        else ""
    )


async def run_until_stopped[T](work: Coroutine[Any, Any, T], stop: asyncio.Event) -> T | None:
    """The result of ``work``, or None when ``stop`` comes first."""
    task = tasks.start_awaited("startup", work)
    await tasks.first(task, stop.wait())
    return None if task.cancelled() else task.result()
