"""Bundles a pod worker's dependencies, so that the worker needs no API client or file access.

Source: kubernetes pkg/kubelet/kubelet.go (the fields of Kubelet that SyncPod uses).
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

import msgspec

from control_plane.api import meta, v1
from control_plane.client import informer
from control_plane.component_base.kubelet_configuration import KubeletConfiguration
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import environment, pod_util
from control_plane.node.kubelet import limits as kubelet_limits
from control_plane.node.kubelet import resource_conversion as node_resources
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.devices.default_placement import Placement
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.node import admission
from control_plane.node.kubelet.pods.references import References
from control_plane.node.kubelet.probes.manager import ProbeManager
from control_plane.node.kubelet.resource_claims.driver import ClaimError
from control_plane.node.kubelet.resource_claims.manager import ClaimManager
from control_plane.node.kubelet.runtime import (
    cgroups,
    container_gc,
    containers,
    cri_translation,
    dns,
    log_files,
    manager,
)
from control_plane.node.kubelet.runtime import pleg as cache
from control_plane.node.kubelet.status.manager import StatusManager
from control_plane.node.kubelet.tracing import Spans
from control_plane.node.kubelet.volumes import manager as volume_manager
lazy from control_plane.node.kubelet import memory_qos, user_namespaces
lazy from control_plane.node.kubelet.pods.mirror import MirrorClient

_SERVICES_SYNC_SECONDS = 10.0
_NO_FEATURES = cri.RuntimeHandlerFeatures()


class SyncFailed(Exception):
    """A pod sync cannot continue. A non-empty ``reason`` is recorded as a Warning event."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class PodServices:
    """Prepares a pod's volumes, cgroup and referenced objects, and exposes the shared managers."""

    def __init__(
        self,
        *,
        clock: Clock,
        node: cri_translation.Node,
        runtime: manager.RuntimeManager,
        cache: cache.RuntimeCache,
        status: StatusManager,
        probes: ProbeManager,
        volumes: volume_manager.VolumeManager,
        cgroup_manager: cgroups.CgroupManager | None,
        references: References,
        mirrors: MirrorClient,
        record: containers.Record,
        service_informer: informer.Informer[v1.Service] | None,
        runtime_classes: informer.Informer | None,
        config: KubeletConfiguration,
        host_ips: tuple[str, ...],
        allocatable: Callable[[], dict[str, str]],
        network_error: Callable[[], str],
        fits: Callable[[v1.Pod], admission.Rejection | None],
        devices: DeviceManager,
        claims: ClaimManager,
        placement: Placement,
        handlers: Callable[[], Mapping[str, cri.RuntimeHandlerFeatures]],
        spans: Spans,
        record_node: Callable[[str, str, str], None] = lambda *_: None,
        pod_cidrs: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        """Takes ``fits``, which admits a resize, and ``handlers``, which returns runtime handler features."""
        self.clock = clock
        self.runtime_manager = runtime
        self.runtime_cache = cache
        self.status_manager = status
        self.probe_manager = probes
        self.volumes = volumes
        self.cgroup_manager = cgroup_manager
        self.references = references
        self.record_event = record
        self.sync_seconds = float(config.sync_frequency)
        self.host_ips = host_ips
        self.get_network_error = network_error
        self.check_resize_fits = fits
        self.device_manager = devices
        self.claim_manager = claims
        self.placement = placement
        self.spans = spans
        self.get_pod_cidrs = pod_cidrs
        self._record_node_event = record_node
        self._node_info = node
        self._mirror_client = mirrors
        self._service_informer = service_informer
        self._runtime_class_informer = runtime_classes
        self._config = config
        self._get_allocatable = allocatable
        self._get_handler_features = handlers
        self._user_namespaces: user_namespaces.UserNamespaces | None = None

    async def ensure_mirror_pod(self, pod: v1.Pod) -> None:
        await self._mirror_client.ensure_mirror(pod)

    def remove_logs(self, pod: v1.Pod) -> None:
        directory = cri_translation.pod_log_directory(pod, self._node_info.log_root)
        log_files.remove_pod_logs(directory, meta.name_of(pod), meta.namespace_of(pod))

    def pods_with_logs(self) -> list[v1.Pod]:
        """Returns the metadata of the pods that have a log directory. Raises: OSError."""
        return [
            {"metadata": {"namespace": namespace, "name": name, "uid": uid}}
            for namespace, name, uid in container_gc.pods_with_log_directories(self._node_info.log_root)
        ]

    def device_health(self, pod: v1.Pod) -> dict[str, list[v1.ResourceStatus]]:
        """Returns the health of each container's device plugin and DRA devices."""
        by_container = self.device_manager.pod_device_health(meta.uid_of(pod))
        for container, statuses in self.claim_manager.device_health(pod).items():
            by_container[container] = [*by_container.get(container, ()), *statuses]
        return by_container

    async def build_pod_context(self, pod: v1.Pod, before: v1.Pod | None = None) -> containers.PodContext:
        """Mounts the volumes and collects everything needed to start containers.

        During a resize, ``before`` is the pod with its actuated resources.

        Raises: MountFailed, CgroupError, SyncFailed, CacheTimeout.
        """
        uid = meta.uid_of(pod)
        try:
            self.volumes.create_pod_directories(uid)
        except OSError as error:
            text = f"error making pod data directories: {error}"
            raise SyncFailed("Failed", text) from error
        self.references.register(pod)
        parent = await self.apply_cgroup_limits(pod, before)
        downward_api = environment.DownwardApiValues(
            node_name=self._node_info.name,
            host_ips=self.host_ips,
            pod_ips=tuple(entry["ip"] for entry in (pod.get("status") or {}).get("podIPs") or ()),
            allocatable=self._get_allocatable(),
        )
        try:
            async with asyncio.TaskGroup() as group:
                references_task = group.create_task(self.references.all(pod))
                mount_task = group.create_task(self.volumes.mount(pod, downward_api))
                group.create_task(self._wait_for_services_sync(pod))
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from None
        for failure in self.volumes.refresh_failures(uid):
            self.record_event(pod, "Warning", failure.event_reason, str(failure), "")
        # These follow the volumes, so that their failure does not let a running pod's tokens expire.
        try:
            sandboxes = self.runtime_cache.get(uid).sandboxes
            await self.claim_manager.prepare(pod, has_sandbox=any(sandbox.ready for sandbox in sandboxes))
        except ClaimError as error:
            text = f"Failed to prepare dynamic resources: {error}"
            raise SyncFailed("FailedPrepareDynamicResources", text) from error
        handler = self._runtime_handler(pod)
        users = await self._allocate_user_namespace(pod, handler)
        objects = references_task.result()
        resolver, warnings = dns.pod_dns_config_with_warnings(
            pod, self._host_resolver(), self._config.cluster_dns, self._node_info.cluster_domain
        )
        pull_secrets, missing_secrets, pull_secret_warnings = _select_pull_secrets(pod, objects)

        async def reread_api_objects() -> containers.ApiObjects:
            services = (
                tuple(self._service_informer.lister.list()) if self._service_informer is not None else ()
            )
            return services, await self.references.all(pod, objects)

        return containers.PodContext(
            facts=downward_api,
            reread=reread_api_objects,
            pull_secrets=pull_secrets,
            volumes=mount_task.result(),
            volume_groups=self.references.volume_supplemental_groups(uid),
            resolver=resolver,
            warnings=(*warnings, *pull_secret_warnings),
            missing_pull_secrets=missing_secrets,
            cgroup_parent=parent,
            pod_dir=self.volumes.pod_dir(uid),
            runtime_handler=handler,
            users=users,
            recursive_read_only=self.has_recursive_read_only(pod),
        )

    def report_warnings(self, pod: v1.Pod, context: containers.PodContext) -> None:
        for reason, message in context.warnings:
            self.record_event(pod, "Warning", reason, message, "")
            if reason == "MissingClusterDNS":
                self._record_node_event("Warning", reason, dns.MISSING_CLUSTER_DNS)

    def report_missing_pull_secrets(
        self, pod: v1.Pod, context: containers.PodContext, outcome: manager.SyncResult
    ) -> None:
        names = ", ".join(context.missing_pull_secrets)
        if names and any(reason == "ErrImagePull" for reason, _ in outcome.waiting.values()):
            warning = _pull_secret_warning(f"Unable to retrieve some image pull secrets ({names})")
            self.record_event(pod, "Warning", *warning, "")

    def has_recursive_read_only(self, pod: v1.Pod) -> bool:
        """Whether the pod's runtime handler supports recursive read-only mounts."""
        try:
            return (
                self._get_handler_features()
                .get(self._runtime_handler(pod), _NO_FEATURES)
                .recursive_read_only_mounts
            )
        except SyncFailed:
            return False

    async def _allocate_user_namespace(self, pod: v1.Pod, handler: str) -> cri.UserNamespace | None:
        """Allocates a user namespace if the pod sets ``hostUsers: false``.

        Raises: SyncFailed.
        """
        if pod_util.spec_of(pod).get("hostUsers") is not False:
            return None
        try:
            if not self._get_handler_features().get(handler, _NO_FEATURES).user_namespaces:
                subject = f'RuntimeClass handler "{handler}"' if handler else "runtime"
                raise user_namespaces.UserNamespaceError(
                    f"can't set `spec.hostUsers: false`, {subject} does not support user namespaces"
                )
            if self._user_namespaces is None:
                self._user_namespaces = user_namespaces.UserNamespaces(
                    self._node_info.root_dir,
                    self._config.user_namespaces.ids_per_pod,
                    self._config.max_pods,
                )
            return await self._user_namespaces.get_or_allocate(meta.uid_of(pod))
        except user_namespaces.UserNamespaceError as error:
            raise SyncFailed("FailedCreatePodSandBox", f"Failed to create pod sandbox: {error}") from error

    def _host_resolver(self) -> dns.Resolver:
        """Reads the node's resolv.conf.

        Raises: SyncFailed.
        """
        path = self._config.resolv_conf
        try:
            return dns.read_host_resolv_conf(path, self.host_ips)
        except OSError as error:
            text = f"Failed to create pod sandbox: cannot read {path} (resolvConf): {error.strerror}"
            raise SyncFailed("FailedCreatePodSandBox", text) from error

    async def _wait_for_services_sync(self, pod: v1.Pod) -> None:
        if self._service_informer is None or pod_util.is_static(pod) or self._service_informer.has_synced:
            return
        try:
            async with asyncio.timeout(_SERVICES_SYNC_SECONDS):
                await self._service_informer.wait_for_sync()
        except TimeoutError as error:
            raise SyncFailed(
                "", "services have not yet been read at least once, cannot construct envvars"
            ) from error

    async def apply_cgroup_limits(self, pod: v1.Pod, before: v1.Pod | None = None) -> str:
        """Applies the pod's cgroup limits, widened to cover ``before``, and returns the cgroup parent."""
        if self.cgroup_manager is None:
            return ""
        pids = self._config.pod_pids_limit

        def cgroup_limits_for(target: v1.Pod) -> node_resources.CgroupLimits:
            enforce_cpu_limits = self._node_info.enforce_cpu_limits and not self.placement.has_exclusive_cpus(
                target
            )
            return node_resources.pod_cgroup_limits(
                target, enforce_cpu=enforce_cpu_limits, pids=pids, period=self._node_info.cpu_period
            )

        limits = cgroup_limits_for(pod)
        if before is not None:
            limits = node_resources.max_limits(limits, cgroup_limits_for(before))
        if self._node_info.tiered_memory:
            memory_min, memory_low = memory_qos.pod_memory_protection(pod)
            limits = msgspec.structs.replace(limits, memory_min=memory_min, memory_low=memory_low)
        if self.cgroup_manager.v2 and "memory" in node_resources.pod_level_limits(pod):
            factor = self._node_info.throttling
            memory_high = max(memory_qos.pod_memory_high(target, factor) for target in (pod, before or pod))
            limits = msgspec.structs.replace(limits, memory_high=memory_high)
        name = cgroups.pod_cgroup_name(pod)
        if limits.memory and self.cgroup_manager.memory_usage_above_limit(name, limits.memory):
            # Keep the current limit. ``check_memory_limit`` reports this as a resize error.
            limits = msgspec.structs.replace(limits, memory=None)
        await self.cgroup_manager.ensure(name, limits)
        return self.cgroup_manager.cgroup_parent(name)

    def check_memory_limit(self, pod: v1.Pod) -> None:
        """Raises ResizeRejected if a resize would lower the pod's memory limit below its usage."""
        limit = node_resources.pod_cgroup_limits(pod, enforce_cpu=False).memory
        if (
            self.cgroup_manager
            and limit
            and (usage := self.cgroup_manager.memory_usage_above_limit(cgroups.pod_cgroup_name(pod), limit))
        ):
            problem = f"attempting to set pod memory limit ({limit}) below current usage ({usage})"
            raise manager.ResizeRejected(f"cannot decrease memory limits: {problem}")

    async def update_qos_cgroups(self, manager: cgroups.CgroupManager, pods: Sequence[v1.Pod]) -> None:
        """Updates the QoS cgroups from the sum of the pods' requests.

        Raises: CgroupError.
        """
        limits = node_resources.CgroupLimits(cpu_shares=node_resources.burstable_shares(pods))
        if self._node_info.tiered_memory:
            memory_min, memory_low = memory_qos.total_memory_protection(pods)
            protection_limits = node_resources.CgroupLimits(memory_min=memory_min, memory_low=memory_low)
            await manager.update_qos_cgroup(("kubepods",), protection_limits)
            limits = msgspec.structs.replace(limits, memory_low=memory_low)
        await manager.update_qos_cgroup(("kubepods", "burstable"), limits)

    def _runtime_handler(self, pod: v1.Pod) -> str:
        name = pod_util.spec_of(pod).get("runtimeClassName")
        if not name:
            return ""
        runtime_class = (
            self._runtime_class_informer.lister.get(name)
            if self._runtime_class_informer is not None
            else None
        )
        if runtime_class is None:
            # Only a new sandbox needs the RuntimeClass.
            for sandbox in self.runtime_cache.get(meta.uid_of(pod)).sandboxes[:1]:
                if sandbox.ready and sandbox.runtime_handler:
                    return sandbox.runtime_handler
            text = f'Failed to create pod sandbox: runtimeclass.node.k8s.io "{name}" not found'
            raise SyncFailed("FailedCreatePodSandBox", text)
        return str(runtime_class.get("handler") or "")


def _select_pull_secrets(
    pod: v1.Pod, objects: Mapping[tuple[str, str], meta.Object | None]
) -> tuple[tuple[meta.Object, ...], tuple[str, ...], list[tuple[str, str]]]:
    """Returns a pod's usable image pull secrets, the names of the missing ones, and warnings."""
    entries = pod_util.spec_of(pod).get("imagePullSecrets") or ()
    secrets, missing, too_large, size = [], [], [], 0
    for name in dict.fromkeys(entry["name"] for entry in entries if entry.get("name")):
        secret = objects.get(("Secret", name))
        if secret is None:
            missing.append(name)
            continue
        data = secret.get("data") or {}
        size += len(data.get(".dockerconfigjson") or data.get(".dockercfg") or "")
        if size > kubelet_limits.PULL_SECRET_BYTES:
            too_large.append(name)
        else:
            secrets.append(secret)
    limit = kubelet_limits.PULL_SECRET_BYTES >> 20
    text = f"Ignoring the image pull secrets beyond the first {limit} MiB ({', '.join(too_large)})"
    return tuple(secrets), tuple(missing), [_pull_secret_warning(text)] if too_large else []


def _pull_secret_warning(problem: str) -> tuple[str, str]:
    return "FailedToRetrieveImagePullSecret", f"{problem}; attempting to pull the image may not succeed."
