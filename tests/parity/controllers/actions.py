"""Applies a sequence's actions: those of users, and those of the kubelet, scheduler and CSI sidecars."""

import contextlib
import json
from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, is_deleting, name_of, uid_of
from control_plane.api.resources import NAMESPACES, PODS
from control_plane.client.rest import STRATEGIC, Client
from tests.parity.controllers.cluster import REJECT_LABEL, RESOURCES
from tests.parity.controllers.steps import HOLD, PREFIX, SHARED_NODE, Action

#: The phase, readiness and exit code of each state. None is a container that has not exited.
POD_STATES = {
    "ready": ("Running", True, None),
    "unready": ("Running", False, None),
    "restarted": ("Running", False, None),
    "succeeded": ("Succeeded", False, 0),
    "failed": ("Failed", False, 1),
    "failed-42": ("Failed", False, 42),
    "disrupted": ("Failed", False, 137),
}
# Times are long ago, so that no backoff or minReadySeconds is ever pending.
_STARTED = "2020-01-01T00:00:00Z"


class Actor:
    """Acts in one namespace. ``objects`` is the settled state before the step, by kind in a stable order."""

    def __init__(self, client: Client, namespace: str, step: int, objects: dict[str, list[Object]]) -> None:
        self._client = client
        self._namespace = namespace
        self._now = f"2020-01-01T{step + 1:02}:00:00Z"
        self._objects = objects

    async def apply(self, action: Action) -> None:
        """An action that the API server rejects has no effect, since steps are chosen blindly."""
        body = json.loads(json.dumps(action.body).replace(PREFIX, self._namespace))
        target = action.target
        if isinstance(target, str):
            target = target.replace(PREFIX, self._namespace)
        method = getattr(self, f"_{action.verb}")
        if action.verb == "create":
            calls = [(action.kind, target, body)]
        elif action.kind:
            calls = [(action.kind, name, body) for name in self._select(action.kind, target)]
        else:
            calls = [(body,)]
        for arguments in calls:
            try:
                await method(*arguments)
            except StatusError as error:
                is_bad_scenario = action.verb == "create" and error.code in (400, 422)
                if is_bad_scenario or error.code >= 500:
                    raise AssertionError(f"{action}: {error}") from error

    def _select(self, kind: str, target: str | int) -> list[str]:
        names = [name_of(item) for item in self._objects.get(kind, ())]
        if isinstance(target, int):
            return [names[target % len(names)]] if names else []
        return names if target == "*" else [target]

    def _scope(self, kind: str) -> str:
        return self._namespace if RESOURCES[kind].namespaced else ""

    async def _get(self, kind: str, name: str) -> Object:
        return await self._client.get(RESOURCES[kind], name, self._scope(kind))

    # --- users

    async def _create(self, kind: str, name: str, body: Object) -> None:
        body["metadata"]["name"] = name
        await self._resolve_references(body)
        await self._client.create(RESOURCES[kind], body, self._scope(kind))

    async def _resolve_references(self, body: Object) -> None:
        for reference in body.get("metadata", {}).get("ownerReferences") or ():
            reference["apiVersion"] = RESOURCES[reference["kind"]].api_version
            if "uid" not in reference:
                reference["uid"] = "no-such-owner"
                with contextlib.suppress(StatusError):
                    reference["uid"] = uid_of(await self._get(reference["kind"], reference["name"]))

    async def _patch(self, kind: str, name: str, patch: Object) -> None:
        await self._resolve_references(patch)
        await self._client.patch(RESOURCES[kind], name, patch, self._scope(kind))

    async def _patch_status(self, kind: str, name: str, patch: Object) -> None:
        await self._client.patch(
            RESOURCES[kind], name, patch, self._scope(kind), patch_type=STRATEGIC, subresource="status"
        )

    async def _delete(self, kind: str, name: str, policy: str) -> None:
        if kind == "Pod":
            await self._backdate_unreadiness(name)
        await self._client.delete(RESOURCES[kind], name, self._scope(kind), propagation_policy=policy)

    async def _backdate_unreadiness(self, name: str) -> None:
        """A Job's backoff would otherwise start now, when its pod is deleted."""
        pod = await self._get("Pod", name)
        if "job-name" in pod["metadata"].get("labels", {}) and not _is_finished(pod):
            condition = {"type": "Ready", "status": "False", "lastTransitionTime": self._now}
            await self._patch_status("Pod", name, {"status": {"conditions": [condition]}})

    async def _hold(self, kind: str, name: str, _: None) -> None:
        patch = {"metadata": {"finalizers": [HOLD]}}
        await self._client.patch(RESOURCES[kind], name, patch, self._scope(kind), patch_type=STRATEGIC)
        await self._delete(kind, name, "Background")

    async def _release(self, kind: str, name: str, _: None) -> None:
        finalizers = (await self._get(kind, name))["metadata"].get("finalizers", [])
        if HOLD in finalizers:
            finalizers.remove(HOLD)
            await self._patch(kind, name, {"metadata": {"finalizers": finalizers}})

    async def _evict(self, _kind: str, name: str, _: None) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        await self._client.create(PODS, eviction, self._namespace, name=name, subresource="eviction")

    async def _reject(self, writes: list[str]) -> None:
        labels = {REJECT_LABEL: writes[0] if writes else None}
        await self._client.patch(NAMESPACES, self._namespace, {"metadata": {"labels": labels}})

    async def _delete_namespace(self, _: None) -> None:
        await self._client.delete(NAMESPACES, self._namespace)

    # --- the scheduler and the kubelet

    async def _report(self, _kind: str, name: str, state: str) -> None:
        pod = await self._get("Pod", name)
        if _is_finished(pod):
            return
        if not pod["spec"].get("nodeName"):
            binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}}
            binding["target"] = {"kind": "Node", "name": _node_for(pod)}
            await self._client.create(PODS, binding, self._namespace, name=name, subresource="binding")
        await self._patch_status("Pod", name, {"status": _pod_status(pod, state, self._now)})

    async def _stop(self, kind: str, name: str, _: None) -> None:
        if is_deleting(await self._get(kind, name)):
            await self._report(kind, name, "failed")
            await self._client.delete(PODS, name, self._namespace, grace_period_seconds=0)

    # --- CSI sidecars

    async def _provision(self, kind: str, name: str, volume: Object) -> None:
        claim = await self._get(kind, name)
        annotations = claim["metadata"].get("annotations", {})
        if claim["spec"].get("volumeName") or "volume.kubernetes.io/storage-provisioner" not in annotations:
            return
        volume["spec"] |= {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "storageClassName": claim["spec"].get("storageClassName"),
            "volumeMode": claim["spec"]["volumeMode"],
            "claimRef": {"namespace": self._namespace, "name": name, "uid": uid_of(claim)},
        }
        await self._create("PersistentVolume", f"{self._namespace}-for-{name}", volume)


def _is_finished(pod: Object) -> bool:
    return pod["status"]["phase"] in ("Succeeded", "Failed")


def _node_for(pod: Object) -> str:
    """Returns the node that a DaemonSet's pod asks for, or else the shared one."""
    if "affinity" not in pod["spec"]:
        return SHARED_NODE
    required = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    return required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]


def _pod_status(pod: Object, state: str, now: str) -> Object:
    phase, ready, exit_code = POD_STATES[state]
    previous = (pod["status"].get("containerStatuses") or [{}])[0]
    container: dict[str, Any] = {"name": "main", "image": "image", "imageID": "", "ready": ready}
    container["restartCount"] = previous.get("restartCount", 0) + (state == "restarted")
    if exit_code is None:
        container["state"] = {"running": {"startedAt": _STARTED}}
    else:
        container["state"] = {"terminated": {"exitCode": exit_code, "finishedAt": now}}
    # Pods that became ready at different times would be ranked by their UIDs when scaling down.
    conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": _STARTED if ready else now}]
    if state == "disrupted":
        conditions.append({"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"})
    status = {"phase": phase, "conditions": conditions, "containerStatuses": [container]}
    if addresses := pod["metadata"].get("annotations", {}).get("addresses"):
        status["podIP"] = addresses.split(",")[0]
        status["podIPs"] = [{"ip": address} for address in addresses.split(",")]
    return status
