"""Immutable snapshots of a pod's runtime state, on which the kubelet bases its decisions.

Source: kubernetes pkg/kubelet/container/runtime.go (PodStatus, Status).
"""

import functools
from collections.abc import Iterable
from enum import StrEnum

import msgspec


class State(StrEnum):
    """A container's CRI lifecycle state."""

    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"
    UNKNOWN = "unknown"


class ContainerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A container's runtime status. Times are Unix nanoseconds, or 0 if unset."""

    id: str
    name: str
    sandbox_id: str
    state: State
    created_at: int = 0
    started_at: int = 0
    finished_at: int = 0
    exit_code: int = 0
    image: str = ""
    image_ref: str = ""
    image_id: str = ""
    mounted_images: tuple[str, ...] = ()
    reason: str = ""
    message: str = ""
    hash: str = ""
    restart_count: int = 0
    log_path: str = ""
    cpu_shares: int = 0
    cpu_period: int = 0
    cpu_quota: int = 0
    memory_limit: int = 0
    user: tuple[int, int, tuple[int, ...]] | None = None
    runtime: str = "containerd"

    @property
    def container_id(self) -> str:
        """The ID as the pod status shows it, such as ``containerd://…``."""
        return f"{self.runtime}://{self.id}"


class SandboxStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A pod sandbox's runtime status."""

    id: str
    ready: bool
    attempt: int = 0
    created_at: int = 0
    host_network: bool = False
    ips: tuple[str, ...] = ()
    runtime_handler: str = ""


class PodRuntimeStatus(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """All sandboxes (newest first) and containers (newest first) the runtime holds of one pod."""

    uid: str
    name: str = ""
    namespace: str = ""
    sandboxes: tuple[SandboxStatus, ...] = ()
    containers: tuple[ContainerStatus, ...] = ()

    @functools.cached_property
    def _containers_by_name(self) -> dict[str, list[ContainerStatus]]:
        by_name: dict[str, list[ContainerStatus]] = {}
        for status in self.containers:
            by_name.setdefault(status.name, []).append(status)
        return by_name

    def find(self, name: str) -> ContainerStatus | None:
        """The newest container of that name."""
        instances = self._containers_by_name.get(name)
        return instances[0] if instances else None

    def find_container_in_sandbox(self, sandbox_id: str, name: str) -> ContainerStatus | None:
        """The newest container of that name in one sandbox."""
        return next((item for item in self.all_of(name) if item.sandbox_id == sandbox_id), None)

    def all_of(self, name: str) -> tuple[ContainerStatus, ...]:
        return tuple(self._containers_by_name.get(name, ()))

    @property
    def running_containers(self) -> tuple[ContainerStatus, ...]:
        return tuple(status for status in self.containers if status.state in (State.RUNNING, State.UNKNOWN))

    @property
    def ips(self) -> tuple[str, ...]:
        return self.sandboxes[0].ips if self.sandboxes and self.sandboxes[0].ready else ()


def sort_sandboxes_newest_first(sandboxes: Iterable[SandboxStatus]) -> tuple[SandboxStatus, ...]:
    """Sorts by attempt before creation time, because the node's clock can be set back."""
    return tuple(sorted(sandboxes, key=lambda sandbox: (sandbox.attempt, sandbox.created_at), reverse=True))


def sort_newest_first(containers: Iterable[ContainerStatus]) -> tuple[ContainerStatus, ...]:
    return tuple(sorted(containers, key=lambda status: status.created_at, reverse=True))
