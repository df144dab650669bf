"""What managed fields and server-side apply cost a write: microseconds of CPU in one process, no server.

    python benchmarks/managed_fields.py [--rounds 2000]

`create`, `status patch` and `label patch` are what the field manager adds to those writes of a 2.5 KB pod;
`apply` rows are the whole of the field manager's work for a Deployment (merge, ownership, conflicts) and, in
`+ check`, the decoding of the result with it. The last column is the size of `managedFields` in the object.
"""

from __future__ import annotations

import asyncio
import copy
import time
from collections.abc import Awaitable, Callable
from typing import Any

import apiserver
import measure
import msgspec

from control_plane.api import codec, meta, patch, scheme
from control_plane.api.structured import schema, update
from control_plane.apiserver.registry import managed_entries, managed_fields
from control_plane.lib.clock import RealClock

_NOW = "2026-01-01T00:00:00Z"
POD = meta.GroupVersionKind("", "v1", "Pod")
DEPLOYMENT = meta.GroupVersionKind("apps", "v1", "Deployment")


def manager(kind: meta.GroupVersionKind, subresource: str = "") -> managed_fields.FieldManager:
    resource = scheme.for_kind(*kind)
    of = schema.builtin(kind)
    assert resource is not None and of is not None
    return managed_fields.FieldManager(
        kind,
        lambda: of,
        update.OneVersion(),
        RealClock(),
        group=kind.group,
        resource=resource.resource,
        subresource=subresource,
        has_status=True,
    )


def deployment(image: str) -> dict[str, Any]:
    spec: dict[str, Any] = apiserver.pod(1)["spec"]  # type: ignore[assignment]
    containers = [{**spec["containers"][0], "image": image}]
    labels = {"app.kubernetes.io/name": "shop", "app.kubernetes.io/part-of": "bench"}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "shop", "namespace": "bench", "labels": labels},
        "spec": {
            "replicas": 3,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {**spec, "containers": containers}},
        },
    }


def stored(obj: dict[str, Any]) -> dict[str, Any]:
    obj["metadata"] = {**obj["metadata"], "uid": "1", "resourceVersion": "1", "creationTimestamp": _NOW}
    return obj


def fields_size(obj: dict[str, Any]) -> int:
    return len(msgspec.json.encode(obj["metadata"].get("managedFields") or []))


Work = Callable[[Any], Awaitable[Any]]


async def timed(name: str, rounds: int, prepare: Callable[[], Any], work: Work) -> Any:
    inputs = [prepare() for _ in range(min(rounds, 200))]
    result: Any = None
    best = float("inf")
    for _ in range(max(1, rounds // len(inputs))):
        waiting = [copy.deepcopy(item) for item in inputs]
        began = time.process_time()
        for item in waiting:
            result = await work(item)
        best = min(best, (time.process_time() - began) / len(inputs))
    shown = result if isinstance(result, dict) else {"metadata": {}}
    print(f"{name:<28}{best * 1e6:>9.1f} µs   {fields_size(shown):>6} bytes")
    return result


async def run(rounds: int) -> None:
    pods, statuses, deployments = manager(POD), manager(POD, "status"), manager(DEPLOYMENT)

    def new_pod() -> Any:
        return codec.check(apiserver.pod(1), POD).obj

    async def create(obj: Any) -> Any:
        await pods.update(None, obj, "bench")
        return obj

    live = stored(await timed("create a pod", rounds, new_pod, create))

    def changed(by: Any) -> Callable[[], Any]:
        return lambda: (live, codec.check(patch.merge_patch(live, by), POD).obj)

    async def patched(of: managed_fields.FieldManager, pair: Any) -> Any:
        await of.update(pair[0], pair[1], "kubelet")
        return pair[1]

    status = changed(apiserver.pod_status(1))
    ready = stored(await timed("first status patch", rounds, status, lambda pair: patched(statuses, pair)))
    live = ready
    again = changed({"status": {"message": "x"}})
    await timed("further status patch", rounds, again, lambda pair: patched(statuses, pair))
    label = changed({"metadata": {"labels": {"x": "y"}}})
    await timed("label patch", rounds, label, lambda pair: patched(pods, pair))
    await timed("patch of nothing", rounds, changed({}), lambda pair: patched(pods, pair))

    one, two = deployment("web:1"), deployment("web:2")

    async def applied(of: Any) -> Any:
        obj, entries = await deployments.apply(of[0], of[1], "bench", True)
        managed_entries.put(obj["metadata"], entries)
        return obj

    async def checked(of: Any) -> Any:
        return codec.check(await applied(of), DEPLOYMENT).obj

    first = stored(await timed("apply: create", rounds, lambda: (None, one), applied))
    await timed("apply: no change", rounds, lambda: (first, one), applied)
    await timed("apply: change", rounds, lambda: (first, two), applied)
    shorter = copy.deepcopy(one)
    del shorter["spec"]["template"]["spec"]["containers"][0]["args"]
    await timed("apply: a field goes", rounds, lambda: (first, shorter), applied)
    await timed("apply: change + check", rounds, lambda: (first, two), checked)


def main() -> None:
    parser = measure.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=2000, help="writes of each kind")
    options = parser.parse_args()
    asyncio.run(run(options.rounds))


if __name__ == "__main__":
    main()
