"""A HorizontalPodAutoscaler that scales on an external metric."""

import json
from typing import Any

from control_plane.api.meta import Object, get_condition
from control_plane.api.resources import DEPLOYMENTS, HORIZONTAL_POD_AUTOSCALERS
from tests.unit.control_plane.controller_manager.world import World


class ExternalMetricWorld(World):
    """Has one external metric, with a target of ten per pod."""

    waiting = 0

    async def raw(self, method: str, path: str, **_: Any) -> bytes:
        return json.dumps({"items": [{"value": str(self.waiting)}]}).encode()

    def create_deployment_and_hpa(self, replicas: int, min_replicas: int, *, zeroed: bool = False) -> None:
        status = {"selector": "app=web", "replicas": replicas}
        meta = {"name": "web", "namespace": "ns"}
        self.store(DEPLOYMENTS, {"metadata": meta, "spec": {"replicas": replicas}, "status": status})
        target = {"type": "AverageValue", "averageValue": "10"}
        metric = {"type": "External", "external": {"metric": {"name": "waiting"}, "target": target}}
        spec = {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "minReplicas": min_replicas,
            "maxReplicas": 5,
            "metrics": [metric],
        }
        conditions = [{"type": "ScaledToZero", "status": str(zeroed)}]
        body: Object = {"metadata": meta, "spec": spec, "status": {"conditions": conditions}}
        self.store(HORIZONTAL_POD_AUTOSCALERS, body)

    @property
    def replicas(self) -> int:
        return int(self.find(DEPLOYMENTS, "web")["spec"]["replicas"])

    def reason(self, kind: str) -> str:
        condition = get_condition(self.find(HORIZONTAL_POD_AUTOSCALERS, "web"), kind)
        return str((condition or {}).get("reason"))
