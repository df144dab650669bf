"""The HPA uses the version of the custom metrics API that the adapter has registered."""

import json

import pytest

from control_plane.api import errors
from control_plane.api.resources import SERVICES
from control_plane.controller_manager.autoscaling.metrics import MetricsClient
from control_plane.controller_manager.autoscaling.replicas import NoProposal

GROUP = "/apis/custom.metrics.k8s.io"


class Adapter:
    def __init__(self, offered, working):
        self.offered, self.working = [{"version": name} for name in offered], working

    async def raw(self, method, path, params):
        if path == GROUP and self.offered:
            return json.dumps({"preferredVersion": self.offered[0], "versions": self.offered})
        if not path.startswith(f"{GROUP}/{self.working}/"):
            raise errors.generic_not_found()
        item = {"value": "3", "timestamp": "2026-01-01T00:00:00Z", "describedObject": {"name": "web"}}
        return json.dumps({"items": [item]})


@pytest.mark.parametrize(
    ("offered", "used"),
    [(["v1beta1"], "v1beta1"), (["v1beta2", "v1beta1"], "v1beta2"), (["v9", "v1beta1"], "v1beta1")],
)
async def test_custom_metrics_come_from_the_preferred_known_version(offered, used):
    client = MetricsClient(Adapter(offered, used))
    assert (await client.get_pods_metric("rps", "ns", "", ""))["web"].value == 3000
    assert await client.get_object_metric("rps", "ns", SERVICES, "web", "") == 3000


async def test_missing_custom_metrics_adapter_is_named():
    with pytest.raises(NoProposal, match=r"no custom metrics API \(custom.metrics.k8s.io\) registered"):
        await MetricsClient(Adapter([], "")).get_pods_metric("rps", "ns", "", "")
