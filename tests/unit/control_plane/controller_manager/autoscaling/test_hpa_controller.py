"""The HPA controller: workloads without pods, and targets that others also write to."""

import pytest

from control_plane.api.errors import conflict
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.controller_manager.autoscaling.controller import HorizontalPodAutoscalerController
from tests.unit.control_plane.controller_manager.autoscaling.external_metrics import ExternalMetricWorld


@pytest.mark.parametrize(
    ("least", "zeroed", "waiting", "replicas"),
    [
        pytest.param(0, False, 30, 0, id="by-hand"),
        pytest.param(0, True, 30, 3, id="by-the-autoscaler"),
        pytest.param(0, True, 0, 0, id="nothing-to-do"),
        pytest.param(2, True, 0, 2, id="that-may-no-longer-be"),
        pytest.param(2, False, 30, 0, id="by-hand-below-the-minimum"),
    ],
)
async def test_hpa_scales_up_from_zero_only_if_it_scaled_to_zero(
    least: int, zeroed: bool, waiting: int, replicas: int
) -> None:
    """Source: TestScaleToZero cases of pkg/controller/podautoscaler."""
    world = ExternalMetricWorld()
    world.waiting = waiting
    world.create_deployment_and_hpa(0, least, zeroed=zeroed)
    async with world.running(HorizontalPodAutoscalerController):
        assert world.replicas == replicas
        assert (world.reason("ScalingActive") == "ScalingDisabled") is not zeroed


async def test_hpa_sets_scaled_to_zero_condition() -> None:
    world = ExternalMetricWorld()
    world.create_deployment_and_hpa(1, 0)
    async with world.running(HorizontalPodAutoscalerController):
        await world.clock.advance(600)
        assert (world.replicas, world.reason("ScaledToZero")) == (0, "ScaledToZero")


async def test_hpa_retries_scale_update_on_conflict() -> None:
    class Busy(ExternalMetricWorld):
        refusals = 2

        async def update(
            self, resource: GroupVersionResource, obj: Object, *, subresource: str = ""
        ) -> Object:
            if subresource == "scale" and self.refusals:
                self.refusals -= 1
                raise conflict(resource.resource, "web")
            return await super().update(resource, obj, subresource=subresource)

    world = Busy()
    world.waiting = 30
    world.create_deployment_and_hpa(1, 1)
    async with world.running(HorizontalPodAutoscalerController):
        assert (world.replicas, world.events()) == (3, ["SuccessfulRescale"])
