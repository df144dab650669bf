"""Starts and stops individual containers, handling images, mounts, hooks and grace periods.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_container.go.
"""

import asyncio
import functools
import logging
import os
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping, MutableSequence
from typing import Final, cast

import msgspec

from control_plane.api import meta, v1
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import (
    downward_api,
    environment,
    environment_errors,
    offloading,
    pod_actions,
    pod_util,
    variable_expansion,
)
from control_plane.node.kubelet.crash_loop_backoff import CrashLoopBackOff
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.devices import default_placement, plugin
from control_plane.node.kubelet.devices import manager as devices
from control_plane.node.kubelet.resource_claims import manager as claims
from control_plane.node.kubelet.runtime import (
    config_errors,
    cri_translation,
    dns,
    grace_periods,
    image_pulls,
    image_volumes,
    log_files,
    pleg,
    probe_and_hook_actions,
)
from control_plane.node.kubelet.volumes import env_file, payload, sub_path
from control_plane.node.kubelet.volumes import manager as volume_manager
from control_plane.node.kubelet.volumes.remote import host as remote_host
from control_plane.node.kubelet.volumes.remote import volumes as remote

log = logging.getLogger(__name__)

#: A container always gets its stop signal some time before SIGKILL.
#: How long a start is shielded from cancellation, which the runtime would record as a failure.
STARTING_SECONDS: Final = 10.0
_RETRY_SECONDS: Final = 10.0

type Record = Callable[[v1.Pod, str, str, str, str], None]
"""(pod, event type, reason, message, field path)"""
type ApiObjects = tuple[tuple[v1.Service, ...], Mapping[tuple[str, str], meta.Object | None]]
"""The Services, and a pod's readable ConfigMaps and Secrets by kind and name."""


class ContainerStartError(Exception):
    """A container failed to start. ``reason`` goes into its status, and ``retry_after`` is in seconds."""

    def __init__(self, reason: str, message: str, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.reason = reason
        self.retry_after = retry_after


class PodContext(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs that a pod sync collects before starting containers.

    ``reread`` returns the current ``services`` and ``lookup``, which can change during an image pull.
    ``warnings`` are the reasons and messages of the events to record when something is started.
    ``missing_pull_secrets`` are reported only if a pull fails.
    """

    facts: downward_api.DownwardApiValues
    services: tuple[v1.Service, ...] = ()
    lookup: Mapping[tuple[str, str], meta.Object | None] = {}
    reread: Callable[[], Awaitable[ApiObjects]] | None = None
    warnings: tuple[tuple[str, str], ...] = ()
    missing_pull_secrets: tuple[str, ...] = ()
    volume_groups: tuple[int, ...] = ()
    pull_secrets: tuple[meta.Object, ...]
    volumes: Mapping[str, volume_manager.MountedVolume]
    resolver: dns.Resolver
    cgroup_parent: str
    pod_dir: str
    runtime_handler: str = ""
    users: cri.UserNamespace | None = None
    recursive_read_only: bool = False

    def add_volume_groups(self, groups: MutableSequence[int]) -> None:
        """Adds the GIDs from the annotations of the pod's PVs to a list of supplemental groups."""
        extra_groups = {volume.group for volume in self.volumes.values() if volume.group is not None}
        groups.extend(sorted(extra_groups.difference(groups)))


class ContainerRunner:
    """Creates, starts, stops and removes containers through the CRI."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        status: pleg.RuntimeCache,
        image_manager: image_pulls.ImageManager,
        actions: probe_and_hook_actions.ActionRunner,
        node: cri_translation.Node,
        clock: Clock,
        record: Record,
        device_manager: devices.DeviceManager,
        claim_manager: claims.ClaimManager,
        placement: default_placement.Placement,
        *,
        crash_loop_maximum: float = 300.0,
        host_ips: tuple[str, ...] = (),
    ) -> None:
        self._runtime = runtime
        self._runtime_cache = status
        self._image_manager = image_manager
        self._action_runner = actions
        self._node_info = node
        self._clock = clock
        self._record_event = record
        self._device_manager = device_manager
        self._claim_manager = claim_manager
        self._placement = placement
        self._host_ips = host_ips
        self._backoff = CrashLoopBackOff(crash_loop_maximum)
        #: By pod UID and container name, a runtime error and the monotonic time at which to try again.
        self._postponed_starts: dict[tuple[str, str], tuple[ContainerStartError, float]] = {}

    # ---- starting
    async def start(
        self,
        pod: v1.Pod,
        name: str,
        sandbox_id: str,
        sandbox: cri.PodSandboxConfig,
        context: PodContext,
        planned_from: state.PodRuntimeStatus | None = None,
    ) -> None:
        """Creates and starts a container.

        ``planned_from`` is the pod's state before this sync killed anything. Only exits that it has cause a
        backoff, so a container that has just failed a probe is replaced at once.

        Raises: ContainerStartError.
        """
        spec = pod_util.find_container(pod, name)
        if spec is None:
            return
        uid = meta.uid_of(pod)
        previous_status = self._runtime_cache.get(uid).find(name)
        path = pod_util.container_field_path(pod, name)
        if postponed_start := self._postponed_starts.get((uid, name)):
            failure, retry_at = postponed_start
            if (remaining_seconds := retry_at - self._clock.monotonic()) > 0:
                raise ContainerStartError(failure.reason, str(failure), remaining_seconds)
            del self._postponed_starts[uid, name]
        instances = (planned_from or self._runtime_cache.get(uid)).all_of(name)
        self._check_backoff(
            pod, spec, next((item for item in instances if item.state is state.State.EXITED), None), path
        )

        def record_event(event_type: str, reason: str, message: str) -> None:
            self._record_event(pod, event_type, reason, message, path)

        def record_pod_event(event_type: str, reason: str, message: str) -> None:
            self._record_event(pod, event_type, reason, message, "")

        pull_secrets = context.pull_secrets
        try:
            mounted_images = await image_volumes.pull_image_volumes(
                self._image_manager,
                pod,
                spec,
                context.volumes,
                pull_secrets,
                sandbox,
                context.runtime_handler,
                record_pod_event,  # A volume belongs to the pod.
            )
            image = await self._image_manager.ensure(pod, spec, pull_secrets, sandbox, record_event)
        except image_pulls.ImageError as error:
            record_event("Warning", "Failed", f"Error: {error.reason}")
            raise ContainerStartError(
                error.reason, str(error), error.retry_after or _RETRY_SECONDS
            ) from error
        log_dir = os.path.join(cri_translation.pod_log_directory(pod, self._node_info.log_root), name)
        attempt = (
            log_files.next_attempt_number(log_dir)
            if previous_status is None
            else previous_status.restart_count + 1
        )
        try:
            os.makedirs(log_dir, mode=0o755, exist_ok=True)  # containerd would, CRI-O does not
            device_options = await self._device_manager.access(pod, name)
            config = await self._container_config(
                pod, spec, image, mounted_images, attempt, context, device_options
            )
            context.add_volume_groups(config.linux.security_context.supplemental_groups)
        except (
            environment_errors.ContainerEnvError,
            variable_expansion.TooLarge,
            config_errors.ContainerConfigError,
            payload.VolumeError,
            plugin.PluginFailed,
            OSError,
        ) as error:
            record_event("Warning", "Failed", f"Error: {error}")
            raise ContainerStartError("CreateContainerConfigError", str(error), _RETRY_SECONDS) from error
        try:
            container_id = await tasks.run_with_cancel_grace(
                self._create_and_start(uid, sandbox_id, config, sandbox, record_event), STARTING_SECONDS
            )
        except ContainerStartError as error:
            # Reporting the failure updates the pod, which would otherwise cause the next attempt at once.
            self._postponed_starts[uid, name] = error, self._clock.monotonic() + error.retry_after
            raise
        self._link_log(pod, name, container_id, attempt)
        await self._run_post_start_hook(pod, spec, container_id, sandbox_id, context, record_event)

    async def _create_and_start(
        self,
        uid: str,
        sandbox_id: str,
        config: cri.ContainerConfig,
        sandbox: cri.PodSandboxConfig,
        record: image_pulls.Record,
    ) -> str:
        try:
            container_id = await self._runtime.create_container(sandbox_id, config, sandbox)
        except client.RuntimeCallError as error:
            record("Warning", "Failed", f"Error: {error.details}")
            raise ContainerStartError("CreateContainerError", error.details, _RETRY_SECONDS) from error
        record("Normal", "Created", "Container created")
        try:
            await self._runtime.start_container(container_id)
        except client.RuntimeCallError as error:
            # Without the ID, the events of repeated attempts are counted as one.
            record("Warning", "Failed", f"Error: {error.details.replace(container_id, config.metadata.name)}")
            await self._runtime_cache.container_changed(uid, container_id, sandbox_id)
            # An exited container gets the crash loop backoff. One that is stuck in "created" would get none.
            failed_status = self._runtime_cache.get(uid).find(config.metadata.name)
            has_exited = (
                failed_status is not None
                and failed_status.id == container_id
                and failed_status.state is state.State.EXITED
            )
            raise ContainerStartError(
                "RunContainerError", error.details, 0.0 if has_exited else _RETRY_SECONDS
            ) from error
        record("Normal", "Started", "Container started")
        await self._runtime_cache.container_changed(uid, container_id, sandbox_id)
        return container_id

    def _check_backoff(
        self, pod: v1.Pod, spec: v1.Container, previous_status: state.ContainerStatus | None, path: str
    ) -> None:
        """Blocks the start of a container that is in CrashLoopBackOff.

        Raises: ContainerStartError.
        """
        name = spec["name"]
        if wait_seconds := self._backoff.check(
            meta.uid_of(pod), previous_status, self._clock.now().timestamp(), spec
        ):
            self._record_event(
                pod,
                "Warning",
                "BackOff",
                f"Back-off restarting failed container {name} in pod {pod_util.format_pod(pod)}",
                path,
            )
            text = pod_util.back_off_message(pod, name, wait_seconds.delay)
            raise ContainerStartError("CrashLoopBackOff", text, wait_seconds.remaining)

    async def _container_config(
        self,
        pod: v1.Pod,
        spec: v1.Container,
        image: cri.Image,
        mounted_images: Mapping[str, cri.ImageSpec],
        attempt: int,
        context: PodContext,
        device_options: devices.DeviceRunOptions,
    ) -> cri.ContainerConfig:
        services, objects = await context.reread() if context.reread else (context.services, context.lookup)

        def lookup_object(kind: str, name: str) -> meta.Object | None:
            if (kind, name) not in objects:
                text = f"failed to sync {kind.lower()} cache: timed out waiting for the condition"
                raise environment_errors.ContainerEnvError(text)
            return objects[kind, name]

        def resolve_file_key_ref(volume: str, path: str, key: str) -> str:
            if volume not in context.volumes:
                text = f'cannot find the volume "{volume}" referenced by FileKeyRef'
                raise environment_errors.ContainerEnvError(text)
            return env_files.read(context.volumes[volume].path, path, key)

        env_files = env_file.EnvFiles()
        env = await offloading.run_in_thread(
            lambda: environment.build_environment(
                pod, spec, context.facts, services, lookup_object, resolve_file_key_ref
            )
        )
        if env.skipped:
            keys = ", ".join(sorted(env.skipped))
            self._record_event(
                pod,
                "Warning",
                "InvalidEnvironmentVariableNames",
                f"Keys [{keys}] were skipped since they are considered invalid environment variable names.",
                "",
            )
        target = cast("v1.EphemeralContainer", spec).get("targetContainerName")
        target_status = self._runtime_cache.get(meta.uid_of(pod)).find(target) if target else None
        if target and target_status is None:
            raise config_errors.ContainerConfigError(f"unable to find target container {target}")
        inputs = cri_translation.Inputs(
            volume_groups=context.volume_groups,
            image=image,
            environment={**device_options.environment, **env.values},
            mounts=(
                *await self._build_mounts(spec, env.values, mounted_images, context),
                *device_options.mounts,
            ),
            devices=(*_block_devices(spec, context), *device_options.devices),
            cdi_devices=(*device_options.cdi_devices, *self._claim_manager.cdi_devices(pod, spec["name"])),
            annotations=device_options.annotations,
            restart_count=attempt,
            target_id=target_status.id if target_status is not None else "",
            users=context.users,
        )
        config = await offloading.run_in_thread(
            lambda: cri_translation.build_container_config(pod, spec, inputs, self._node_info)
        )
        self._placement.apply_pinning(pod, spec["name"], config.linux.resources)
        return config

    async def _build_mounts(
        self,
        spec: v1.Container,
        values: dict[str, str],
        mounted_images: Mapping[str, cri.ImageSpec],
        context: PodContext,
    ) -> list[cri.Mount]:
        mounts: list[cri.Mount] = []
        pacer = offloading.Pacer()
        for index, mount in enumerate(spec.get("volumeMounts") or ()):
            await pacer.pause_if_due()
            if mount["name"] not in context.volumes:
                description = f'"{mount["name"]}" to mount into container "{spec["name"]}"'
                raise payload.VolumeError(f"cannot find volume {description}")
            volume = context.volumes[mount["name"]]
            host = volume.path
            requested_path = sub_path.expanded_sub_path(mount, values)
            if mount["name"] in mounted_images:
                image = mounted_images[mount["name"]]
                mounts.append(
                    image_volumes.build_mount(mount, image, requested_path, self._node_info.runtime())
                )
                continue
            if requested_path:
                target = os.path.join(
                    context.pod_dir, "volume-subpaths", mount["name"], spec["name"], str(index)
                )
                user = f'volumeMount "{mount["name"]}" of container "{spec["name"]}"'
                bind_mount = functools.partial(sub_path.bind_mount, host, requested_path, target, user)
                # An unreachable storage server must not block the kubelet.
                is_remote = volume.plugin in remote.PLUGINS or volume.csi is not None
                host = (
                    await remote_host.BLOCKING_CALLS.run_with_timeout(target, bind_mount)
                    if is_remote
                    else bind_mount()
                )
            mounts.append(
                cri_translation.build_cri_mount(
                    mount,
                    host,
                    recursive=context.recursive_read_only,
                    read_only=volume.read_only,
                    relabel=volume.relabel,
                )
            )
        mounted_paths = {mount.container_path for mount in mounts}
        if "/etc/hosts" not in mounted_paths:
            hosts = os.path.join(context.pod_dir, "etc-hosts")
            hosts_mount = cri.Mount(
                container_path="/etc/hosts", host_path=hosts, selinux_relabel=self._node_info.selinux
            )
            mounts.append(hosts_mount)
        path = spec.get("terminationMessagePath") or "/dev/termination-log"
        directory = os.path.join(context.pod_dir, "containers", spec["name"])
        os.makedirs(directory, mode=0o750, exist_ok=True)
        file = os.path.join(directory, secrets.token_hex(4))
        os.close(os.open(file, os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o666))
        os.chmod(file, 0o666)
        mounts.append(
            cri.Mount(
                container_path=os.path.join("/", path),
                host_path=file,
                selinux_relabel=self._node_info.selinux,
            )
        )
        return mounts

    def apply_placement(self, pod: v1.Pod, name: str, resources: cri.LinuxContainerResources) -> None:
        """Adds a container's exclusive CPUs and memory to its resources."""
        self._placement.apply_pinning(pod, name, resources)

    def _link_log(self, pod: v1.Pod, name: str, container_id: str, attempt: int) -> None:
        path = os.path.join(
            cri_translation.pod_log_directory(pod, self._node_info.log_root), name, f"{attempt}.log"
        )
        log_files.create_symlink(path, meta.name_of(pod), meta.namespace_of(pod), name, container_id)

    async def _run_post_start_hook(
        self,
        pod: v1.Pod,
        spec: v1.Container,
        container_id: str,
        sandbox_id: str,
        context: PodContext,
        record: image_pulls.Record,
    ) -> None:
        hook = (spec.get("lifecycle") or {}).get("postStart")
        if not hook:
            return
        host = context.facts.pod_ips[0] if context.facts.pod_ips else ""
        try:
            await self._action_runner.hook(hook, spec, container_id, host)
        except probe_and_hook_actions.ActionWarned as warning:
            self._record_event(pod, "Warning", "LifecycleHTTPFallback", str(warning), "")
        except probe_and_hook_actions.ActionFailed as error:
            # Omit the hook's output: users who can read events may not be allowed to see it.
            record("Warning", "FailedPostStartHook", "PostStartHook failed")
            status = self._runtime_cache.get(meta.uid_of(pod)).find(spec["name"])
            if status is not None:
                await self.kill(pod, status, "FailedPostStartHook")
            text = probe_and_hook_actions.hook_failure_message(
                hook, spec["name"], pod_util.format_pod(pod), error
            )
            raise ContainerStartError("PostStartHookError", text) from error

    # ---- stopping
    async def execute_planned_kill(self, pod: v1.Pod, kill: pod_actions.Kill) -> None:
        status = next(
            (
                candidate
                for candidate in self._runtime_cache.get(meta.uid_of(pod)).containers
                if candidate.id == kill.container_id
            ),
            None,
        )
        if status is not None:
            probe = "livenessProbe" if kill.liveness else "startupProbe" if kill.startup else ""
            await self.kill(pod, status, kill.message, probe=probe)

    def grace_period(self, pod: v1.Pod, spec: v1.Container | None, probe: str = "") -> int:
        """Returns the grace period in seconds from the deletion, else the failed probe, else the pod."""
        return grace_periods.grace_period(pod, spec, probe)

    async def kill(
        self,
        pod: v1.Pod,
        status: state.ContainerStatus,
        message: str = "",
        *,
        probe: str = "",
        grace_override: int | None = None,
        turn: asyncio.Event | None = None,
    ) -> None:
        """Runs the preStop hook, waits for ``turn``, and stops the container with the remaining grace period.

        Raises: RuntimeCallError.
        """
        spec = pod_util.find_container(pod, status.name)
        grace = self.grace_period(pod, spec, probe) if grace_override is None else grace_override
        path = pod_util.container_field_path(pod, status.name)
        self._record_event(pod, "Normal", "Killing", message or f"Stopping container {status.name}", path)
        hook = ((spec or {}).get("lifecycle") or {}).get("preStop")
        if hook and grace > 0 and spec is not None:
            grace -= await self._run_pre_stop_hook(pod, spec, status, hook, grace)
        if turn is not None and grace > 0:
            grace -= await self._wait_for_stop_order(turn, grace)
        try:
            await self._runtime.stop_container(status.id, max(grace, grace_periods.MIN_SECONDS))
        except client.RuntimeCallError as error:
            if not error.is_not_found:
                raise
        await self._runtime_cache.container_changed(meta.uid_of(pod), status.id, status.sandbox_id)

    async def _wait_for_stop_order(self, may_stop: asyncio.Event, timeout: int) -> int:
        """Waits up to ``timeout`` seconds for ``may_stop``, and returns the whole seconds elapsed."""
        start_time = self._clock.monotonic()
        try:
            async with asyncio.timeout(timeout):
                await may_stop.wait()
        except TimeoutError:
            return timeout
        return int(self._clock.monotonic() - start_time)

    async def _run_pre_stop_hook(
        self,
        pod: v1.Pod,
        spec: v1.Container,
        status: state.ContainerStatus,
        hook: v1.LifecycleHandler,
        grace: int,
    ) -> int:
        """Runs the hook for at most the grace period, and returns the seconds elapsed."""
        start_time, path = self._clock.monotonic(), pod_util.container_field_path(pod, status.name)
        ips = (
            self._host_ips if pod_util.is_host_network(pod) else self._runtime_cache.get(meta.uid_of(pod)).ips
        )
        try:
            async with asyncio.timeout(grace):
                await self._action_runner.hook(hook, spec, status.id, ips[0] if ips else "")
        except probe_and_hook_actions.ActionWarned as warning:
            self._record_event(pod, "Warning", "LifecycleHTTPFallback", str(warning), "")
        except probe_and_hook_actions.ActionFailed as error:
            log.warning("preStop hook of %s in %s failed: %s", status.name, pod_util.format_pod(pod), error)
            self._record_event(pod, "Warning", "FailedPreStopHook", "PreStopHook failed", path)
        except TimeoutError:
            log.info("preStop hook of %s in %s did not finish in time", status.name, pod_util.format_pod(pod))
        return int(self._clock.monotonic() - start_time)

    async def remove(self, status: state.ContainerStatus, *, keep_log: bool = False) -> None:
        """Removes a container. ``keep_log`` keeps the log, from which the next restart count is derived."""
        try:
            await self._runtime.remove_container(status.id)
        except client.RuntimeCallError as error:
            if not error.is_not_found:
                raise
        log_files.remove_container_symlinks(status.id, status.log_path)
        if not keep_log:
            log_files.remove(status.log_path)

    def forget(self, uid: str) -> None:
        self._backoff.forget(uid)
        self._image_manager.forget(uid)
        self._postponed_starts = {
            key: value for key, value in self._postponed_starts.items() if key[0] != uid
        }


def _block_devices(spec: v1.Container, context: PodContext) -> Iterator[cri.Device]:
    """Block volumes of a container."""
    for device in spec.get("volumeDevices") or ():
        volume = context.volumes[device["name"]]
        permissions = "r" if volume.read_only else "mrw"
        yield cri.Device(
            container_path=device["devicePath"],
            host_path=os.path.realpath(volume.path),
            permissions=permissions,
        )
