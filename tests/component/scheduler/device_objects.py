"""ResourceSlices and ResourceClaims for tests of the scheduler."""

from typing import Any

from tests.component.scheduler.scheduler_bench import Bench

API = "/apis/resource.k8s.io/v1"
CLAIMS = f"{API}/namespaces/default/resourceclaims"


def publish_devices(bench: Bench, node: str, *names: str) -> None:
    pool = {"name": node, "generation": 1, "resourceSliceCount": 1}
    spec = {"driver": "gpu.io", "pool": pool, "nodeName": node, "devices": [{"name": name} for name in names]}
    response = bench.admin.post(f"{API}/resourceslices", {"metadata": {"name": node}, "spec": spec})
    assert response.status == 201, response.body


def claim_status(bench: Bench, name: str) -> dict[str, Any]:
    return dict(bench.admin.get(f"{CLAIMS}/{name}").json.get("status") or {})


def pod_spec_with_claim(name: str) -> dict[str, Any]:
    return {"resourceClaims": [{"name": "gpu", "resourceClaimName": name}]}
