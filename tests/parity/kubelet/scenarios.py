"""Generates the kubelet's life cycle scenarios. Each scenario is one pod and what happens to it."""

import itertools
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

NODE = "node"
NODE_IP = "192.0.2.10"
NAMESPACE = "default"
REGISTRY = "registry.test"
IMAGE = f"{REGISTRY}/app:1"
PROBE_PORT = 8080
GRPC_PORT = 8081
#: The container that a fault hits.
TARGET = "target"
#: An init container that always exits with 0 at once.
SETUP = "setup"

POLICIES = ("Always", "OnFailure", "Never")
#: The target is the only container, one of two, the only one after an init container, or of a special kind.
KINDS = ("only", "peer", "initialized", "init", "sidecar", "ephemeral")
#: Faults that make one call fail.
CALL_FAULTS = (
    "sandbox-error",
    "mount-error",
    "pull-error",
    "create-error",
    "stuck-created",
    "start-error",
    "hook-error",
    "stop-error",
    "unmount-error",
)
#: Faults that are injected once the target runs.
STATE_FAULTS = ("exit-0", "exit-1", "lost", "unknown", "unhealthy", "sandbox-dead", "reboot", "wiped")
#: The kubelet is not restarted, is restarted after it has handled the fault, or is down during the fault.
RESTARTS = ("no", "after", "during")
#: The last two happen while the kubelet is down.
DELETIONS = ("graceful", "forced", "missed", "orphaned")


@dataclass(frozen=True)
class Storage:
    """How a scenario's CSI volume differs from the plain one. See ``volume_features``."""

    driver: str = "scripted.csi.test"
    #: Fields of the PV's spec, and of its ``csi`` source.
    spec: dict[str, Any] = field(default_factory=dict)
    source: dict[str, Any] = field(default_factory=dict)
    #: By call, the gRPC codes with which it fails in turn. A last entry "..." repeats the one before it.
    errors: dict[str, tuple[str, ...]] = field(default_factory=dict)
    #: When the volume has been expanded and waits for the node: "start" or "fault".
    expanded: str = ""
    bound: bool = True


@dataclass(frozen=True)
class Scenario:
    name: str
    spec: dict[str, Any]
    kind: str = "only"
    fault: str = ""
    restart: str = "no"
    deletion: str = "graceful"
    metadata: dict[str, Any] = field(default_factory=dict)
    #: The annotations of the pod's PersistentVolume, or None if it has none.
    volume: dict[str, str] | None = None
    #: Whether the pod comes from a manifest file.
    static: bool = False
    #: Whether that manifest is served at the kubelet's ``staticPodURL`` instead.
    from_url: bool = False
    #: Whether the configurations that the runtime receives are part of the outcome.
    compares_config: bool = False
    #: If it is set, the CSI driver's requests and the PVC's status are part of the outcome.
    storage: Storage | None = None
    #: Whether the messages of its Warning events are part of the outcome.
    compares_messages: bool = False
    #: Keys of the outcome that contain one of these texts are left out.
    ignored: tuple[str, ...] = ()
    #: Secrets without metadata. Their names are the scenario's with ``-0``, ``-1`` and so on.
    secrets: list[dict[str, Any]] = field(default_factory=list)
    #: What its containers have logged when they start.
    log: str = ""
    #: A subresource and a patch, which is applied together with the fault. It replaces a static pod's spec.
    update: tuple[str, dict[str, Any]] | None = None
    #: A second pod, which is created together with the fault, and is part of the outcome until the deletion.
    follower: Scenario | None = None
    #: Requests to the kubelet's API, which are sent after the fault. See ``kubelet_api``.
    requests: tuple[str, ...] = ()

    @property
    def pod_name(self) -> str:
        return f"{self.name}-{NODE}" if self.static else self.name

    @property
    def policy(self) -> str:
        return self.spec.get("restartPolicy", "Always")


def container(name: str = TARGET, **fields: Any) -> dict[str, Any]:
    return {"name": name, "image": IMAGE, **fields}


def lifecycle_scenarios() -> Iterator[Scenario]:
    """Yields the product of restart policy, kind of container, fault and kubelet restart.

    Each scenario derives hostNetwork, its deletion and its volume from a hash of its name, so that these
    vary independently, and adding a scenario does not change the others.
    """
    faults = (*CALL_FAULTS, *STATE_FAULTS)
    for policy, kind, fault, restart in itertools.product(POLICIES, KINDS, faults, RESTARTS):
        if fault in CALL_FAULTS and restart == "during":
            continue
        if fault in ("hook-error", "unhealthy") and kind in ("init", "ephemeral"):
            continue  # These containers cannot have hooks or probes.
        name = f"{policy.lower()}-{kind}-{fault}-{restart}"
        bits = zlib.crc32(name.encode()) >> 8
        host_network, has_volume = bits % 2 == 0, bits // 2 % 4 == 0 or "mount" in fault
        deletion = DELETIONS[bits // 8 % (2 if restart == "no" else 4)]
        spec = _pod_spec(name, kind, fault) | {"restartPolicy": policy, "hostNetwork": host_network}
        if has_volume:
            spec["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
            spec["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        yield Scenario(name, spec, kind, fault, restart, deletion, volume={} if has_volume else None)


def _pod_spec(name: str, kind: str, fault: str) -> dict[str, Any]:
    # A pull makes other pods verify their access to that image, so it must not be shared.
    target = container(image=f"{REGISTRY}/{name}:1") if fault == "pull-error" else container()
    if kind == "init":
        return {"initContainers": [target], "containers": [container("main")]}
    if kind == "ephemeral":
        return {"containers": [container("main")], "ephemeralContainers": [target]}
    probe = {"httpGet": {"port": PROBE_PORT, "path": f"/{name}"}, "periodSeconds": 10, "timeoutSeconds": 30}
    target |= {"readinessProbe": probe, "lifecycle": {"preStop": {"exec": {"command": ["preStop"]}}}}
    if fault == "hook-error":
        target["lifecycle"]["postStart"] = {"exec": {"command": ["postStart"]}}
    if fault == "unhealthy":
        target["livenessProbe"] = {
            "exec": {"command": ["liveness"]},
            "periodSeconds": 2,
            "failureThreshold": 1,
        }
    if kind == "sidecar":
        return {"initContainers": [target | {"restartPolicy": "Always"}], "containers": [container("main")]}
    if kind == "initialized":
        return {"initContainers": [container(SETUP)], "containers": [target]}
    return {"containers": [target, container("peer")] if kind == "peer" else [target]}
