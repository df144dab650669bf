"""What managed fields and server-side apply cost a write: microseconds of CPU in one process, no server.

    python benchmarks/managed_fields.py [--rounds 2000]

`create`, `status patch` and `label patch` are what the field manager adds to those writes of a 2.5 KB pod;
`apply` rows are the whole of the field manager's work for a Deployment (merge, ownership, conflicts) and, in
`+ check`, the decoding of the result with it. The last column is the size of `managedFields` in the object.
"""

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


def build_field_manager(kind: meta.GroupVersionKind, subresource: str = "") -> managed_fields.FieldManager:
    resource = scheme.resource_for_kind(*kind)
    kind_schema = schema.builtin_type(kind)
    assert resource is not None and kind_schema is not None
    return managed_fields.FieldManager(
        kind,
        lambda: kind_schema,
        update.SingleVersionConverter(),
        RealClock(),
        group=kind.group,
        resource=resource.resource,
        subresource=subresource,
        has_status=True,
    )


def build_deployment(image: str) -> dict[str, Any]:
    spec: dict[str, Any] = apiserver.build_pod(1)["spec"]  # type: ignore[assignment]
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


def with_server_metadata(obj: dict[str, Any]) -> dict[str, Any]:
    obj["metadata"] = {**obj["metadata"], "uid": "1", "resourceVersion": "1", "creationTimestamp": _NOW}
    return obj


def managed_fields_size(obj: dict[str, Any]) -> int:
    return len(msgspec.json.encode(obj["metadata"].get("managedFields") or []))


type Work = Callable[[Any], Awaitable[Any]]


async def time_operation(name: str, rounds: int, prepare: Callable[[], Any], work: Work) -> Any:
    inputs = [prepare() for _ in range(min(rounds, 200))]
    result: Any = None
    best = float("inf")
    for _ in range(max(1, rounds // len(inputs))):
        input_copies = [copy.deepcopy(item) for item in inputs]
        started_at = time.process_time()
        for item in input_copies:
            result = await work(item)
        best = min(best, (time.process_time() - started_at) / len(inputs))
    obj = result if isinstance(result, dict) else {"metadata": {}}
    print(f"{name:<28}{best * 1e6:>9.1f} µs   {managed_fields_size(obj):>6} bytes")
    return result


async def run(rounds: int) -> None:
    pods, statuses, deployments = (
        build_field_manager(POD),
        build_field_manager(POD, "status"),
        build_field_manager(DEPLOYMENT),
    )

    def new_pod() -> Any:
        return codec.check(apiserver.build_pod(1), POD).obj

    async def track_created_fields(obj: Any) -> Any:
        await pods.update(None, obj, "bench")
        return obj

    live = with_server_metadata(await time_operation("create a pod", rounds, new_pod, track_created_fields))

    def patched_pod_factory(merge_patch: Any) -> Callable[[], Any]:
        return lambda: (live, codec.check(patch.apply_merge_patch(live, merge_patch), POD).obj)

    async def track_updated_fields(field_manager: managed_fields.FieldManager, pair: Any) -> Any:
        await field_manager.update(pair[0], pair[1], "kubelet")
        return pair[1]

    status = patched_pod_factory(apiserver.pod_status(1))
    ready = with_server_metadata(
        await time_operation(
            "first status patch", rounds, status, lambda pair: track_updated_fields(statuses, pair)
        )
    )
    live = ready
    second_patch = patched_pod_factory({"status": {"message": "x"}})
    await time_operation(
        "further status patch", rounds, second_patch, lambda pair: track_updated_fields(statuses, pair)
    )
    label = patched_pod_factory({"metadata": {"labels": {"x": "y"}}})
    await time_operation("label patch", rounds, label, lambda pair: track_updated_fields(pods, pair))
    await time_operation(
        "patch of nothing", rounds, patched_pod_factory({}), lambda pair: track_updated_fields(pods, pair)
    )

    deployment_v1, deployment_v2 = build_deployment("web:1"), build_deployment("web:2")

    async def apply_configuration(configuration: Any) -> Any:
        obj, entries = await deployments.apply(configuration[0], configuration[1], "bench", True)
        managed_entries.set_managed_fields(obj["metadata"], entries)
        return obj

    async def apply_and_typecheck(configuration: Any) -> Any:
        return codec.check(await apply_configuration(configuration), DEPLOYMENT).obj

    first = with_server_metadata(
        await time_operation("apply: create", rounds, lambda: (None, deployment_v1), apply_configuration)
    )
    await time_operation("apply: no change", rounds, lambda: (first, deployment_v1), apply_configuration)
    await time_operation("apply: change", rounds, lambda: (first, deployment_v2), apply_configuration)
    shorter = copy.deepcopy(deployment_v1)
    del shorter["spec"]["template"]["spec"]["containers"][0]["args"]
    await time_operation("apply: a field goes", rounds, lambda: (first, shorter), apply_configuration)
    await time_operation("apply: change + check", rounds, lambda: (first, deployment_v2), apply_and_typecheck)


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=2000, help="writes of each kind")
    options = parser.parse_args()
    asyncio.run(run(options.rounds))


if __name__ == "__main__":
    main()
