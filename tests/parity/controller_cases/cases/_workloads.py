"""Builds workloads, and acts on their pods like a kubelet."""

from datetime import UTC, datetime, timedelta

from control_plane.api.meta import format_time, is_deleting, name_of
from control_plane.api.resources import GroupVersionResource
from tests.parity.controller_cases.case import field
from tests.parity.controllers.steps import SHARED_NODE, pod_spec

LABELS = {"app": "web"}
SELECTOR = {"matchLabels": LABELS}
LONG_AGO = "2020-01-01T00:00:00Z"
APP = GroupVersionResource("example.com", "v2", "apps", "App", True)


def ago(seconds: float) -> str:
    return format_time(datetime.now(UTC) - timedelta(seconds=seconds))


def template(image: str = "v1", **spec) -> dict:
    return {"metadata": {"labels": LABELS}, "spec": pod_spec(image, **spec)}


def running(ready: bool = True, since: str = LONG_AGO, **status) -> dict:
    condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": since}
    return {"phase": "Running", "startTime": LONG_AGO, "conditions": [condition], **status}


def container_status(name: str = "main", restarts: int = 0, **state) -> dict:
    """``state`` is ``running`` or ``terminated``."""
    identity = {"name": name, "image": "image", "imageID": ""}
    return {**identity, "ready": False, "restartCount": restarts, "state": state or {"running": {}}}


def image_of(item: dict) -> str:
    return field(item["spec"].get("template", item), "spec.containers.0.image")


def conditions_of(item: dict) -> list[str]:
    parts = ("type", "status", "reason", "message")
    conditions = field(item, "status.conditions") or ()
    return sorted(" ".join(condition.get(part, "") for part in parts).strip() for condition in conditions)


async def create_workload(case, kind: str, replicas: int | None = None, pod: dict | None = None, **spec):
    """Creates the workload ``web``. Its pods are bound, so they stay terminating when they are deleted."""
    pod = pod or template(nodeName=SHARED_NODE, tolerations=[{"operator": "Exists"}])
    fields = {"selector": SELECTOR, "template": pod, "replicas": replicas}
    present = {key: value for key, value in (fields | spec).items() if value is not None}
    return await case.create(kind, "web", spec=present)


async def create_nodes(case, letters: str) -> dict:
    """Creates a node without taints for each letter, and returns the ``nodeSelector`` for them."""
    for letter in letters:
        await case.create("Node", case.scoped(letter), {"labels": {"pool": case.namespace}})
        await case.patch("Node", case.scoped(letter), spec={"taints": None})
    await case.settle()
    return {"pool": case.namespace}


async def set_image(case, kind: str, image: str) -> None:
    await case.patch(kind, "web", spec={"template": {"spec": pod_spec(image)}})


async def active_pods(case) -> list[dict]:
    pods = await case.list("Pod")
    return [pod for pod in pods if not is_deleting(pod) and pod["status"]["phase"] in ("Pending", "Running")]


async def wait_for_pods(case, count: int) -> list[dict]:
    """Returns the active pods once there are so many."""

    async def has_count() -> tuple | None:
        pods = await active_pods(case)
        return (pods,) if len(pods) == count else None

    return (await case.wait_until(has_count, f"{count} pods"))[0]


async def start_pods(case, count: int, since: str = LONG_AGO) -> list[str]:
    """Waits for so many active pods, reports them as ready, and returns their names."""
    names = list(map(name_of, await wait_for_pods(case, count)))
    for name in names:
        await case.set_status("Pod", name, **running(since=since))
    return names


async def wait_for_event(case, *reasons: str) -> None:
    async def is_recorded() -> bool:
        return any(event["reason"] in reasons for event in case.history("Event"))

    await case.wait_until(is_recorded, f"the Event {reasons[0]}")


async def events_with(case, *reasons: str) -> list[str]:
    """Waits for an Event with one of the reasons, and returns all that have one."""
    await wait_for_event(case, *reasons)
    return [line for line in await case.events() if line.split()[2].rstrip(":") in reasons]


async def wait_for_pod_cache(case) -> None:
    """Returns once the controllers have seen all pods so far. The garbage collector shares their cache."""
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"}
    await case.create_pod("garbage", {"ownerReferences": [owner]})
    await case.wait_for_deletion("Pod", "garbage")


async def create_app(case, **spec) -> dict:
    body = {"apiVersion": APP.api_version, "kind": "App", "metadata": {"name": "web"}, "spec": spec}
    return await case.client.create(APP, {**body, "status": {"replicas": spec["replicas"]}}, case.namespace)


async def create_scalable_crd(case) -> None:
    """Creates the kind App in ``example.com/v2``, with a scale subresource."""
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v2", "served": True, "storage": True, "schema": schema}
    version["subresources"] = {"scale": {**scale, "labelSelectorPath": ".spec.selector"}}
    spec = {"group": "example.com", "names": {"plural": "apps", "kind": "App"}, "scope": "Namespaced"}
    await case.create("CustomResourceDefinition", "apps.example.com", spec={**spec, "versions": [version]})

    async def is_served() -> bool:
        return not await case.error_of(case.client.raw("GET", "/apis/example.com/v2"))

    await case.wait_until(is_served, "the CRD")
