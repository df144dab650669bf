"""Executes the plan from ``pod_actions``: manages sandboxes and orders container starts and stops.

One container's failure does not block the others. It is recorded for the status, with a retry delay.
``containers`` handles individual containers.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_manager.go (SyncPod, KillPod), kuberuntime_sandbox.go.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable

import msgspec

from control_plane.api import meta, v1
from control_plane.lib import tasks
from control_plane.node.kubelet import offloading, pod_actions, pod_util
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import (
    cgroups,
    cni_cache,
    config_errors,
    container_gc,
    containers,
    cri_translation,
    hostname_and_hosts,
    pleg,
)
from control_plane.node.kubelet.volumes import safe_open

log = logging.getLogger(__name__)


class SandboxError(Exception):
    """The pod sandbox could not be set up."""


class ResizeRejected(Exception):
    """A container uses more memory than its new limit."""


class SyncResult(msgspec.Struct, kw_only=True):
    """The result of applying a plan.

    ``waiting`` maps container names to a reason and message. ``retry_after`` is the earliest retry in
    seconds, if any. ``is_killing`` and ``starting``, a container's name, show how far the plan has got.
    """

    waiting: dict[str, tuple[str, str]] = msgspec.field(default_factory=dict)
    retry_after: float | None = None
    acted: bool = False
    is_killing: bool = False
    starting: str = ""

    def record_start_failure(self, name: str, start_error: containers.ContainerStartError) -> None:
        self.waiting[name] = (start_error.reason, str(start_error))
        if self.retry_after is None or start_error.retry_after < self.retry_after:
            self.retry_after = start_error.retry_after


class RuntimeManager:
    """Starts, resizes, kills and removes pods in the container runtime."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        status: pleg.RuntimeCache,
        container_runner: containers.ContainerRunner,
        node: cri_translation.Node,
        record: containers.Record,
        cgroup_manager: cgroups.CgroupManager | None = None,
    ) -> None:
        self._runtime = runtime
        self._pod_status_cache = status
        self._container_runner = container_runner
        self._node_settings = node
        self._record_event = record
        self._cgroup_manager = cgroup_manager
        self._node_hosts_path = "/etc/hosts"

    # ---- starting a pod
    async def apply(
        self,
        pod: v1.Pod,
        plan: pod_actions.PodActions,
        context: containers.PodContext | None,
        result: SyncResult | None = None,
    ) -> SyncResult:
        """Applies a plan. Without a ``context``, nothing is started. ``result`` is filled in on the way.

        Raises: SandboxError, RuntimeCallError.
        """
        uid = meta.uid_of(pod)
        outcome, planned_from = result or SyncResult(), self._pod_status_cache.get(uid)
        outcome.acted, outcome.is_killing = not plan.is_empty, True
        if plan.restart_all:
            await self._reset_containers_for_restart(pod)
            return outcome
        if plan.kill_pod:
            if plan.create_sandbox and plan.sandbox_id:
                text = "Pod sandbox changed, it will be killed and re-created."
                self._record_event(pod, "Normal", "SandboxChanged", text, "")
            try:
                await self.kill_pod(pod, self._pod_status_cache.get(uid))
            except client.RuntimeCallError as error:
                self._record_event(pod, "Warning", "FailedKillPod", f"error killing pod: {error}", "")
                raise
            if not plan.create_sandbox:
                return outcome
        elif plan.to_kill:
            await offloading.gather_then_raise(
                self._container_runner.execute_planned_kill(pod, kill_action) for kill_action in plan.to_kill
            )
        outcome.is_killing = False
        if not plan.has_pending_starts or context is None:
            return outcome
        await self._kill_untracked_containers(pod)
        sandbox_id = plan.sandbox_id
        config = self._sandbox_config(pod, plan.attempt, context)
        context.add_volume_groups(config.linux.security_context.supplemental_groups)
        if plan.create_sandbox:
            sandbox_id = await self._create_sandbox(pod, config, context)
        ips = self._pod_status_cache.get(uid).ips or (
            context.facts.host_ips if pod_util.is_host_network(pod) else context.facts.pod_ips
        )
        pod_facts = msgspec.structs.replace(context.facts, pod_ips=ips)
        context = msgspec.structs.replace(context, facts=pod_facts)
        self._write_hosts_file(pod, context)
        pacer = offloading.Pacer()
        for name in (*plan.ephemeral_to_start, *plan.init_to_start, *plan.to_start):
            outcome.starting = name
            await pacer.pause_if_due()
            try:
                await self._container_runner.start(pod, name, sandbox_id, config, context, planned_from)
            except containers.ContainerStartError as start_error:
                outcome.record_start_failure(name, start_error)
        return outcome

    async def _kill_untracked_containers(self, pod: v1.Pod) -> None:
        """Kills containers that the runtime has lost track of.

        This happens if the runtime is killed during a start. A replacement would write to the same files.

        Raises: SandboxError until they have exited.
        """
        uid, name = meta.uid_of(pod), cgroups.pod_cgroup_name(pod)
        if self._cgroup_manager is None or not self._cgroup_manager.untracked_container_cgroups(
            name, _live_runtime_ids(self._pod_status_cache.get(uid))
        ):
            return
        untracked_cgroups = self._cgroup_manager.untracked_container_cgroups(
            name, _live_runtime_ids(await self._pod_status_cache.refresh_pod_status(uid))
        )
        for directory in untracked_cgroups:
            self._cgroup_manager.kill_processes(directory)
        if untracked_cgroups:
            raise SandboxError(
                f"first stopping what the runtime has lost track of: {', '.join(untracked_cgroups)}"
            )

    def _sandbox_config(
        self, pod: v1.Pod, attempt: int, context: containers.PodContext
    ) -> cri.PodSandboxConfig:
        try:
            return cri_translation.build_sandbox_config(
                pod,
                attempt,
                context.resolver,
                context.cgroup_parent,
                self._node_settings,
                context.users,
                context.volume_groups,
            )
        except config_errors.ContainerConfigError as error:
            self._record_sandbox_failure(pod, error)
            raise SandboxError(str(error)) from error

    def _record_sandbox_failure(self, pod: v1.Pod, error: Exception) -> None:
        text = f"Failed to create pod sandbox: {error}"
        self._record_event(pod, "Warning", "FailedCreatePodSandBox", text, "")

    async def _create_sandbox(
        self, pod: v1.Pod, config: cri.PodSandboxConfig, context: containers.PodContext
    ) -> str:
        try:
            os.makedirs(config.log_directory, mode=0o755, exist_ok=True)
        except OSError as error:
            text = f"mkdir {config.log_directory}: {(error.strerror or '').lower()}"
            self._record_sandbox_failure(pod, SandboxError(text))
            raise SandboxError(text) from error
        run_call = self._runtime.run_pod_sandbox(config, context.runtime_handler)
        try:
            sandbox_id = await tasks.run_with_cancel_grace(run_call, containers.STARTING_SECONDS)
        except client.RuntimeCallError as error:
            self._record_sandbox_failure(pod, error)
            raise SandboxError(str(error)) from error
        try:
            status = await self._pod_status_cache.refresh_sandbox(meta.uid_of(pod), sandbox_id)
        except client.RuntimeCallError as error:
            self._record_event(
                pod, "Warning", "FailedPodSandBoxStatus", f"Unable to get pod sandbox status: {error}", ""
            )
            raise
        if not status.host_network and not status.ips:
            raise SandboxError("the runtime gave the sandbox no address")
        return sandbox_id

    def _write_hosts_file(self, pod: v1.Pod, context: containers.PodContext) -> None:
        hostname, domain = hostname_and_hosts.hostname_and_domain(
            pod, self._node_settings.name, self._node_settings.cluster_domain
        )
        node_hosts = ""
        if pod_util.is_host_network(pod):
            with open(self._node_hosts_path, encoding="utf-8", errors="replace") as stream:
                node_hosts = stream.read()
        # With setHostnameAsFQDN the host name already ends in the domain.
        short_name = hostname.removesuffix(f".{domain}") if domain else hostname
        text = hostname_and_hosts.render_hosts_file(
            pod, context.facts.pod_ips, short_name, domain, node_hosts
        )
        try:
            _rewrite_file_in_place(os.path.join(context.pod_dir, "etc-hosts"), text.encode())
        except OSError as error:
            raise SandboxError(f"cannot write the pod's /etc/hosts: {error}") from error

    async def resize_container(self, pod: v1.Pod, container: v1.Container, container_id: str) -> None:
        """Updates a running container's resources.

        Raises: ResizeRejected, RuntimeCallError.
        """
        resources = cri_translation.linux_resources(pod, container, self._node_settings)
        self._container_runner.apply_placement(pod, container["name"], resources)
        if limit := resources.memory_limit_in_bytes:
            # The kernel would kill the container, or refuse (cgroup v1).
            for stats in await self._runtime.list_container_stats():
                memory, name = stats.memory, container["name"]
                used_bytes = max(memory.usage_bytes.value, memory.working_set_bytes.value)
                # Page cache can fill an unchanged limit, which must not block a CPU resize.
                available_bytes = memory.available_bytes.value
                is_unchanged = available_bytes and available_bytes + memory.working_set_bytes.value <= limit
                if stats.attributes.id == container_id and used_bytes >= limit and not is_unchanged:
                    text = f'container "{name}" memory limit ({limit}) below current usage ({used_bytes})'
                    raise ResizeRejected(f"cannot decrease memory limits: attempting to set {text}")
        await self._runtime.update_container_resources(container_id, resources)

    async def resize_sandbox(self, pod: v1.Pod) -> None:
        """Reports a pod's new size to the runtime, which passes it to NRI plugins and virtual machines.

        Raises: RuntimeCallError, unless the runtime does not implement the call.
        """
        linux_config = cri.LinuxPodSandboxConfig()
        cri_translation.set_sandbox_resources(linux_config, pod, self._node_settings)
        for sandbox in self._pod_status_cache.get(meta.uid_of(pod)).sandboxes:
            try:
                if sandbox.ready:
                    await self._runtime.update_pod_sandbox_resources(sandbox.id, linux_config)
            except client.RuntimeCallError as error:
                # Some runtimes report this with the code Unknown.
                if not error.is_unimplemented and "not implemented" not in str(error):
                    raise

    async def _reset_containers_for_restart(self, pod: v1.Pod) -> None:
        """Kills and removes containers for RestartAllContainers, with no hooks and minimal grace period.

        The triggering containers are removed last, so that the next sync can resume an interrupted reset.
        """
        uid = meta.uid_of(pod)
        status = self._pod_status_cache.get(uid)
        trigger_names = pod_actions.restart_all_triggers(pod, status)
        ephemeral_names = {container["name"] for container in pod_util.ephemeral_containers(pod)}
        to_remove = [container for container in status.containers if container.name not in ephemeral_names]
        running_containers = (
            container for container in status.running_containers if container.name not in ephemeral_names
        )
        await offloading.gather_then_raise(
            self._container_runner.kill(pod, container, "killing", grace_override=0)
            for container in running_containers
        )
        for is_trigger in (False, True):
            group = [container for container in to_remove if (container.name in trigger_names) is is_trigger]
            await asyncio.gather(
                *(self._container_runner.remove(container, keep_log=True) for container in group)
            )
        await self._pod_status_cache.refresh_pod_status(uid)

    # ---- stopping a pod
    async def kill_pod(
        self, pod: v1.Pod, status: state.PodRuntimeStatus, grace_override: int | None = None
    ) -> None:
        """Stops main containers in parallel, then sidecars in reverse order, then the sandboxes.

        Nothing waits for an ephemeral container: a debugging shell ignores SIGTERM.

        All preStop hooks begin together: only the stopping has an order. Stopping a sandbox kills what is
        left in it, such as a container in the unknown state or one that could not be stopped.

        Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_termination_order.go.
        """
        sidecars = [spec["name"] for spec in pod_util.init_containers(pod) if pod_util.is_sidecar(spec)]
        ranks = {name: rank for rank, name in enumerate(reversed(sidecars), 1)}
        ephemeral_names = {spec["name"] for spec in pod_util.ephemeral_containers(pod)}
        ephemeral: list[state.ContainerStatus] = []
        groups: list[list[state.ContainerStatus]] = [[] for _ in range(len(sidecars) + 1)]
        for container in status.containers:
            if container.state is state.State.RUNNING:
                is_ephemeral = container.name in ephemeral_names
                (ephemeral if is_ephemeral else groups[ranks.get(container.name, 0)]).append(container)

        async def stop(
            group: list[state.ContainerStatus], may_stop: asyncio.Event, done_event: asyncio.Event
        ) -> None:
            kill_container, grace = self._container_runner.kill, grace_override
            try:
                await offloading.gather_then_raise(
                    kill_container(pod, container, grace_override=grace, turn=may_stop) for container in group
                )
                await may_stop.wait()
            finally:
                done_event.set()

        group_events = [asyncio.Event() for _ in range(len(groups) + 1)]
        group_events[0].set()
        stops = list(map(stop, groups, group_events, group_events[1:]))
        if ephemeral:
            stops.append(stop(ephemeral, group_events[0], asyncio.Event()))
        try:
            await offloading.gather_then_raise(stops)
        except client.RuntimeCallError:
            await self.stop_sandboxes(status)
            await self._pod_status_cache.refresh_pod_status(status.uid)  # The next attempt has less to stop.
            raise
        await self.stop_sandboxes(status)

    async def stop_sandboxes(self, status: state.PodRuntimeStatus) -> None:
        """Stops all sandboxes. Even a dead one, as after a reboot, holds its IP address until it is stopped.

        Raises: the first RuntimeCallError, after trying all of them.
        """
        failures = []
        for sandbox in status.sandboxes:
            try:
                await _tear_down_sandbox(self._runtime.stop_pod_sandbox, sandbox.id)
                if sandbox.ready:
                    await self._pod_status_cache.refresh_sandbox(status.uid, sandbox.id)
            except client.RuntimeCallError as error:
                failures.append(error)
        if failures:
            raise failures[0]

    async def remove_pod(self, uid: str) -> None:
        """Removes a terminated pod's containers and sandboxes."""
        status = self._pod_status_cache.get(uid)
        await asyncio.gather(*(self._container_runner.remove(container) for container in status.containers))
        for sandbox in status.sandboxes:
            await _tear_down_sandbox(self._runtime.remove_pod_sandbox, sandbox.id)
        self._pod_status_cache.forget(uid)

    async def prune_dead_containers(self, pod: v1.Pod, keep: int = 1) -> None:
        """Removes what earlier attempts have left, except ``keep`` exited containers per name.

        A failure is only logged, because it does not affect the pod. The next sync tries again.
        """
        uid = meta.uid_of(pod)
        obsolete_containers, sandboxes = container_gc.find_obsolete_containers(
            self._pod_status_cache.get(uid), keep
        )
        if not obsolete_containers and not sandboxes:
            return
        try:
            for container in obsolete_containers:
                if container.state is state.State.UNKNOWN:
                    text = "Container is in unknown state, try killing it before removal"
                    await self._container_runner.kill(pod, container, text, grace_override=0)
                await self._container_runner.remove(container)
            for sandbox in sandboxes:
                await _tear_down_sandbox(self._runtime.stop_pod_sandbox, sandbox.id)
                await _tear_down_sandbox(self._runtime.remove_pod_sandbox, sandbox.id)
            await self._pod_status_cache.refresh_pod_status(uid)
        except client.RuntimeCallError as error:
            log.warning("cannot remove the old containers of %s: %s", pod_util.format_pod(pod), error)

    def forget(self, uid: str) -> None:
        self._container_runner.forget(uid)


async def _tear_down_sandbox(call: Callable[[str], Awaitable[None]], sandbox_id: str) -> None:
    """Stops or removes a sandbox, which may be gone already. Raises RuntimeCallError."""
    try:
        await call(sandbox_id)
    except client.RuntimeCallError as error:
        if error.is_not_found:
            return
        if not cni_cache.remove_damaged_cache_files(sandbox_id):
            raise
        await call(sandbox_id)


def _rewrite_file_in_place(path: str, content: bytes) -> None:
    """Writes a file that running containers have bind-mounted, and may have filled with anything."""
    with contextlib.suppress(FileExistsError):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))
    with safe_open.open_no_follow(path) as handle, safe_open.open_regular_file(handle, write=True) as stream:
        if stream.read(len(content) + 1) != content:
            stream.seek(0)
            stream.write(content)
            stream.truncate()
            os.fchmod(stream.fileno(), 0o644)


def _live_runtime_ids(status: state.PodRuntimeStatus) -> list[str]:
    """Returns the IDs of the sandboxes and containers that may have processes."""
    inactive_states = (state.State.CREATED, state.State.EXITED)
    ids = [sandbox.id for sandbox in status.sandboxes]
    return ids + [container.id for container in status.containers if container.state not in inactive_states]
