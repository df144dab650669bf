"""One pod for each way in which a CSI volume is used, fails or grows, and those volumes' API objects."""

from collections.abc import Iterator
from typing import Any

from control_plane.api import meta, resources, volume_names
from control_plane.client import rest
from tests.parity.kubelet.csi_driver import ATTACHED, NAME, UNSTAGED
from tests.parity.kubelet.scenarios import NAMESPACE, NODE, Scenario, Storage, container

STORAGE_CLASS = {"metadata": {"name": "growing"}, "provisioner": ATTACHED, "allowVolumeExpansion": True}
_SIZE, _EXPANDED_SIZE = {"storage": "1Mi"}, {"storage": "2Mi"}
_BLOCK = {"volumeMode": "Block"}
_SECRET = {"name": "volume-secret", "namespace": NAMESPACE}
SECRET = {"metadata": _SECRET, "stringData": {"key": "value"}}
_STAGE, _PUBLISH, _EXPAND = "NodeStageVolume", "NodePublishVolume", "NodeExpandVolume"
_STORAGE = {
    "attached": Storage(
        ATTACHED,
        {"mountOptions": ["noatime"]},
        {
            "fsType": "xfs",
            "volumeAttributes": {"a": "b"},
            "nodeStageSecretRef": _SECRET,
            "nodePublishSecretRef": _SECRET,
        },
    ),
    "read-only": Storage(ATTACHED),
    "read-only-source": Storage(ATTACHED, source={"readOnly": True}),
    "many-writers": Storage(ATTACHED, {"accessModes": ["ReadWriteMany"]}),
    "one-pod": Storage(ATTACHED, {"accessModes": ["ReadWriteOncePod"]}),
    "one-pod-old-driver": Storage(NAME, {"accessModes": ["ReadWriteOncePod"]}),
    "group-by-driver": Storage(UNSTAGED),
    "inline": Storage(UNSTAGED),
    "inline-unsupported": Storage(NAME),
    "unbound": Storage(NAME, bound=False),
    "block": Storage(ATTACHED, _BLOCK),
    "block-read-only": Storage(ATTACHED, _BLOCK),
    "block-as-directory": Storage(ATTACHED, _BLOCK),
    "block-stage-fails": Storage(ATTACHED, _BLOCK, errors={_STAGE: ("INTERNAL", "...")}),
    "block-publish-fails": Storage(ATTACHED, _BLOCK, errors={_PUBLISH: ("INTERNAL", "...")}),
    "block-expands": Storage(ATTACHED, _BLOCK, expanded="fault"),
    "stage-recovers": Storage(ATTACHED, errors={_STAGE: ("UNAVAILABLE", "INTERNAL")}),
    "stage-fails": Storage(ATTACHED, errors={_STAGE: ("INTERNAL", "...")}),
    "stage-uncertain": Storage(ATTACHED, errors={_STAGE: ("DEADLINE_EXCEEDED", "...")}),
    "publish-fails": Storage(ATTACHED, errors={_PUBLISH: ("INTERNAL", "...")}),
    "publish-uncertain": Storage(ATTACHED, errors={_PUBLISH: ("ABORTED", "...")}),
    "unstage-recovers": Storage(ATTACHED, errors={"NodeUnstageVolume": ("INTERNAL",)}),
    "unstage-fails": Storage(ATTACHED, errors={"NodeUnstageVolume": ("INTERNAL", "...")}),
    "expands-online": Storage(ATTACHED, source={"nodeExpandSecretRef": _SECRET}, expanded="fault"),
    "expands-at-mount": Storage(ATTACHED, expanded="start"),
    "read-only-expanded": Storage(ATTACHED, expanded="start"),
    **{
        f"expansion-{code.lower().replace('_', '-')}-{stage}": Storage(
            ATTACHED, errors={_EXPAND: (code, "...")}, expanded=stage
        )
        for code in ("INTERNAL", "UNAVAILABLE", "OUT_OF_RANGE", "FAILED_PRECONDITION")
        for stage in ("start", "fault")
    },
}
#: These also run with a kubelet restart, after which the pod is deleted in this way.
_RESTARTED = {"attached": "graceful", "block": "missed", "inline": "missed", "expands-online": "graceful"}


def scenarios() -> Iterator[Scenario]:
    for feature, storage in _STORAGE.items():
        yield _scenario(f"csi-{feature}", feature, storage, "no", "graceful")
        if feature in _RESTARTED:
            yield _scenario(f"csi-{feature}-restart", feature, storage, "after", _RESTARTED[feature])


def _scenario(name: str, feature: str, storage: Storage, restart: str, deletion: str) -> Scenario:
    is_inline, is_read_only = feature.startswith("inline"), "read-only" in feature and "source" not in feature
    source: dict[str, Any] = (
        {"csi": {"driver": storage.driver, "volumeAttributes": {"a": "b"}}}
        if is_inline
        else {"persistentVolumeClaim": {"claimName": name, "readOnly": is_read_only}}
    )
    use = (
        {"volumeDevices": [{"name": "data", "devicePath": "/dev/data"}]}
        if storage.spec == _BLOCK and feature != "block-as-directory"
        else {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    )
    spec = {
        "containers": [container(**use)],
        "volumes": [{"name": "data", **source}],
        "securityContext": {"fsGroup": 1234},
    }
    return Scenario(
        name, spec, restart=restart, deletion=deletion, volume=None if is_inline else {}, storage=storage
    )


async def create_volume(client: rest.Client, scenario: Scenario) -> None:
    """Creates a PVC and its PV, and does the work of the controllers that bind and attach them."""
    name, storage = scenario.name, scenario.storage or Storage()
    shared = {
        "accessModes": ["ReadWriteOnce"],
        **({"storageClassName": "growing"} if storage.expanded else {}),
    }
    shared |= {key: storage.spec[key] for key in ("accessModes", "volumeMode") if key in storage.spec}
    claim_spec = {**shared, "resources": {"requests": _SIZE}, "volumeName": name}
    claim = await client.create(
        resources.PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": name}, "spec": claim_spec}, NAMESPACE
    )
    volume_spec = {
        **shared,
        **storage.spec,
        "capacity": _SIZE,
        "csi": {"driver": storage.driver, "volumeHandle": name, **storage.source},
        "claimRef": {"namespace": NAMESPACE, "name": name, "uid": meta.uid_of(claim)},
    }
    metadata = {"name": name, "annotations": scenario.volume}
    await client.create(resources.PERSISTENT_VOLUMES, {"metadata": metadata, "spec": volume_spec})
    if storage.bound:
        bound = {**claim, "status": {"phase": "Bound", "capacity": _SIZE}}
        await client.update_status(resources.PERSISTENT_VOLUME_CLAIMS, bound)
    if storage.driver == ATTACHED:
        await _attach(client, name)
    if storage.expanded == "start":
        await expand_volume(client, name)


async def _attach(client: rest.Client, name: str) -> None:
    spec = {"attacher": ATTACHED, "nodeName": NODE, "source": {"persistentVolumeName": name}}
    metadata = {"name": volume_names.attachment_name(ATTACHED, name, NODE)}
    attachment = await client.create(resources.VOLUME_ATTACHMENTS, {"metadata": metadata, "spec": spec})
    status = {"attached": True, "attachmentMetadata": {"device": "/dev/scripted"}}
    await client.update_status(resources.VOLUME_ATTACHMENTS, {**attachment, "status": status})
    attached = (await client.get(resources.NODES, NODE))["status"].get("volumesAttached", [])
    attached.append({"name": volume_names.unique_volume_name(ATTACHED, name), "devicePath": ""})
    await client.patch(resources.NODES, NODE, {"status": {"volumesAttached": attached}}, subresource="status")


async def expand_volume(client: rest.Client, name: str) -> None:
    """Does the work of a user and of the external resizer, up to the node's part."""
    claims = resources.PERSISTENT_VOLUME_CLAIMS
    await client.patch(claims, name, {"spec": {"resources": {"requests": _EXPANDED_SIZE}}}, NAMESPACE)
    await client.patch(resources.PERSISTENT_VOLUMES, name, {"spec": {"capacity": _EXPANDED_SIZE}})
    status = {
        "allocatedResources": _EXPANDED_SIZE,
        "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        "conditions": [{"type": "FileSystemResizePending", "status": "True"}],
    }
    await client.patch(claims, name, {"status": status}, NAMESPACE, subresource="status")
