"""The messages between `kubeforge` and the process that runs a rehearsal.

The process reads a `Request` line and responds with a `Message` once it is isolated. It then reads a
`SnapshotHeader` line and the snapshot, and writes `Message` lines until one has a report or an error.
"""

from typing import Any, Final, Literal

import msgspec

MAX_SNAPSHOT_BYTES: Final = 8 << 30
"""The largest database that etcd recommends."""
MAX_OBJECTS: Final = 250_000
MAX_OBJECT_BYTES: Final = 1 << 30
"""The stored size of all objects together, without Events."""
MAX_CONTROLLER_SECONDS: Final = 900.0

type Severity = Literal["destructive", "change", "not-rehearsed"]


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration with which the cluster's components would run.

    `flags` is keyed by component, and `unsafe_sysctls` by node. `scheduler_config` is None if the scheduler
    cannot run in the copy. `encryption_config` contains keys, so it must not be logged or stored.
    `nodes_keeping_pods` are those whose kubelet does not admit running pods again when it restarts.
    With `only_serves`, which proves a backup, it ends once the API server has listed all objects.
    """

    root_ca: bytes
    adoption: bool = False
    only_serves: bool = False
    encryption_config: bytes = b""
    flags: dict[str, dict[str, str]] = {}
    scheduler_config: dict[str, Any] | None = {}
    unsafe_sysctls: dict[str, list[str]] = {}
    nodes_keeping_pods: frozenset[str] = frozenset()


class SnapshotHeader(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the data that follows. `time` is the machine's, in seconds since the epoch.

    `etcd` is a bbolt file of `size` bytes and its SHA-256. `rows` is a sequence of key length, value length,
    key and value, which ends with an empty key.
    """

    format: Literal["etcd", "rows"]
    size: int
    time: float


class Finding(msgspec.Struct, frozen=True):
    """One sentence, and the objects that it is about. It never contains a value from an object."""

    severity: Severity
    text: str
    objects: tuple[str, ...] = ()


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The findings of a rehearsal, and how many objects and pods it covered."""

    objects: int
    pods: int
    findings: tuple[Finding, ...]

    @property
    def has_destructive_findings(self) -> bool:
        return any(finding.severity == "destructive" for finding in self.findings)


class Message(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A line of output, with exactly one field set."""

    progress: str = ""
    error: str = ""
    report: Report | None = None
