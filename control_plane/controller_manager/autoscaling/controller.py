"""Evaluates each HorizontalPodAutoscaler periodically (15 seconds by default) and scales its target.

Source: k8s.io/kubernetes/pkg/controller/podautoscaler/horizontal.go.
"""

from typing import Literal

from control_plane.api import quantity, selectors, v1
from control_plane.api.errors import StatusError, is_conflict
from control_plane.api.meta import (
    ObjectKey,
    format_time,
    is_condition_true,
    is_equivalent,
    key_of,
    labels_of,
    set_condition,
)
from control_plane.api.resources import HORIZONTAL_POD_AUTOSCALERS, PODS, GroupVersionResource
from control_plane.client import identity, own_writes
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.autoscaling import behavior, references, replicas
from control_plane.controller_manager.autoscaling.behavior import Bounds, Change, History
from control_plane.controller_manager.autoscaling.proposals import (
    MetricFailed,
    MetricProposal,
    Proposals,
    Target,
)
from control_plane.controller_manager.context import ControllerContext

_SCALED_TO_ZERO = "ScaledToZero"
_NOT_COMPUTED = "FailedComputeMetricsReplicas"
_MAX_CONFLICT_RETRIES = 4
_STALE_SKIPS = own_writes.skip_counter("horizontal_pod_autoscaler_controller", "HPA")
_NO_SCALE = "the HPA controller was unable to get the target's current scale: "


class _SyncFailed(Exception):
    """An HPA sync failed. It is reported in a condition and in Events, and retried next period."""

    def __init__(self, condition: str, reason: str, message: str, *events: tuple[str, str]) -> None:
        """``events`` have a reason and a message. By default, there is one like the condition."""
        super().__init__(message)
        self.condition_type = condition
        self.reason = reason
        self.events = events or ((reason, message),)


def _invalid_selector_error(reason: str, message: str, event: tuple[str, str] | None = None) -> _SyncFailed:
    event = event or (reason, message)
    return _SyncFailed("ScalingActive", reason, message, event, (_NOT_COMPUTED, event[1]))


class HorizontalPodAutoscalerController:
    """Sets each HPA target's replica count through its ``scale`` subresource."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._options = context.options
        self._recorder = context.recorder("horizontal-pod-autoscaler")
        self._replica_calculator = Proposals(context.client)
        self._hpa_informer: Informer[v1.HorizontalPodAutoscaler] = context.informers.informer(
            HORIZONTAL_POD_AUTOSCALERS
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._scale_history_by_hpa: identity.Records[History] = identity.Records()
        self._pod_selector_by_hpa: dict[ObjectKey, selectors.LabelSelector] = {}
        self._controller: Controller[ObjectKey] = Controller(
            "horizontal-pod-autoscaler",
            self.reconcile,
            workers=context.worker_count("concurrent-horizontal-pod-autoscaler-syncs"),
            clock=context.clock,
        )
        self._controller.own_writes.track(self._hpa_informer, skips=_STALE_SKIPS)
        self._hpa_informer.add_handler(
            on_add=self._enqueue, on_update=self._on_update, on_delete=self._enqueue
        )

    def _enqueue(self, autoscaler: v1.HorizontalPodAutoscaler) -> None:
        self._controller.enqueue(key_of(autoscaler))

    def _on_update(self, old: v1.HorizontalPodAutoscaler, new: v1.HorizontalPodAutoscaler) -> None:
        # A status update must not trigger a sync before the next period.
        if old.get("spec") != new.get("spec"):
            self._enqueue(new)

    async def run(self) -> None:
        await self._hpa_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        autoscaler = self._hpa_informer.lister.get_by_key(key)
        if autoscaler is None or self._scale_history_by_hpa.get(autoscaler) is None:
            self._scale_history_by_hpa.forget(key)
            self._pod_selector_by_hpa.pop(key, None)
        if autoscaler is None:
            return None
        status = (autoscaler.get("status") or {}).copy()
        try:
            await self._reconcile_autoscaler(key, autoscaler, status)
        except _SyncFailed as failure:
            for event in failure.events:
                self._recorder.event(autoscaler, "Warning", *event)
            self._set_hpa_condition(status, failure.condition_type, False, failure.reason, str(failure))
        if not is_equivalent(status, autoscaler.get("status") or {}):
            body = {**autoscaler, "status": status}
            try:
                self._hpa_informer.cache_own_write(
                    await self._client.update_status(HORIZONTAL_POD_AUTOSCALERS, body)
                )
            except StatusError as error:
                if is_conflict(error):
                    raise
                # A growing backoff would delay scaling.
                self._recorder.event(autoscaler, "Warning", "FailedUpdateStatus", error.message)
        return self._options.horizontal_pod_autoscaler_sync_period

    def _set_hpa_condition(
        self,
        status: v1.HorizontalPodAutoscalerStatus,
        condition_type: str,
        is_true: bool,
        reason: str,
        message: str,
    ) -> None:
        condition: v1.HorizontalPodAutoscalerCondition = {
            "type": condition_type,
            "status": "True" if is_true else "False",
            "reason": reason,
            "message": message,
        }
        status["conditions"] = set_condition(status.get("conditions") or (), condition, self._clock.now())

    async def _reconcile_autoscaler(
        self, key: ObjectKey, autoscaler: v1.HorizontalPodAutoscaler, status: v1.HorizontalPodAutoscalerStatus
    ) -> None:
        """Scales the target if needed, and updates ``status`` in place.

        Raises: _Failed.
        """
        spec = autoscaler["spec"]
        resource, scale = await self._get_scale_target(key.namespace, spec["scaleTargetRef"])
        self._set_hpa_condition(
            status,
            "AbleToScale",
            True,
            "SucceededGetScale",
            "the HPA controller was able to get the target's current scale",
        )
        current_replicas = int(scale["spec"].get("replicas") or 0)
        now = self._clock.monotonic()
        history = self._scale_history_by_hpa.setdefault(
            autoscaler, History(recommendations=[Change(now, current_replicas)])
        )
        bounds = Bounds(int(spec.get("minReplicas", 1)), int(spec["maxReplicas"]))
        status |= {
            "currentReplicas": current_replicas,
            "observedGeneration": autoscaler["metadata"].get("generation", 0),
        }
        status.setdefault("desiredReplicas", 0)
        status.pop("currentMetrics", None)
        desired_replicas, rescale_reason = current_replicas, ""
        scales_to_zero = any(metric["type"] in ("Object", "External") for metric in spec.get("metrics") or ())
        # A target that was manually scaled to zero stays there.
        is_scaled_to_zero = current_replicas == 0 and is_condition_true(autoscaler, _SCALED_TO_ZERO)
        if current_replicas == 0 and not (is_scaled_to_zero and (scales_to_zero or bounds.least)):
            text = "scaling is disabled since the replica count of the target is zero"
            self._set_hpa_condition(status, "ScalingActive", False, "ScalingDisabled", text)
            desired_replicas = 0
        elif current_replicas > bounds.most:
            desired_replicas, rescale_reason = (
                bounds.most,
                "Current number of replicas above Spec.MaxReplicas",
            )
        elif current_replicas < bounds.least and not is_scaled_to_zero:
            desired_replicas, rescale_reason = (
                bounds.least,
                "Current number of replicas below Spec.MinReplicas",
            )
        else:
            best_proposal = await self._compute_replicas_for_metrics(key, autoscaler, scale, status)
            if best_proposal.replicas > current_replicas:
                rescale_reason = f"{best_proposal.metric} above target"
            elif best_proposal.replicas < current_replicas:
                rescale_reason = "All metrics below target"
            rules = spec.get("behavior")
            window = self._options.horizontal_pod_autoscaler_downscale_stabilization
            decision = behavior.normalize_desired_replicas(
                current_replicas, best_proposal.replicas, bounds, rules, history, now, window
            )
            self._set_hpa_condition(status, "AbleToScale", True, *decision.able)
            self._set_hpa_condition(status, "ScalingLimited", decision.is_limited, *decision.limited)
            desired_replicas = decision.replicas
            if is_scaled_to_zero and desired_replicas < bounds.least:
                desired_replicas, rescale_reason = (
                    bounds.least,
                    rescale_reason or "Current number of replicas below Spec.MinReplicas",
                )
        if desired_replicas != current_replicas:
            await self._update_scale_with_retries(resource, scale, desired_replicas, rescale_reason)
            text = f"the HPA controller was able to update the target scale to {desired_replicas}"
            self._set_hpa_condition(status, "AbleToScale", True, "SucceededRescale", text)
            message = f"New size: {desired_replicas}; reason: {rescale_reason}"
            self._recorder.event(autoscaler, "Normal", "SuccessfulRescale", message)
            behavior.record_scale_event(
                history, spec.get("behavior"), current_replicas, desired_replicas, now
            )
            will_scale_to_zero = desired_replicas == 0 and bounds.least == 0 and scales_to_zero
            reason = "ScaledToZero" if will_scale_to_zero else "NotScaledToZero"
            text = (
                f"the HPA controller {'scaled' if will_scale_to_zero else 'did not scale'} "
                "the workload to zero"
            )
            self._set_hpa_condition(status, _SCALED_TO_ZERO, will_scale_to_zero, reason, text)
            status["lastScaleTime"] = format_time(self._clock.now())
        status["desiredReplicas"] = desired_replicas

    async def _get_scale_target(
        self, namespace: str, reference: v1.CrossVersionObjectReference
    ) -> tuple[GroupVersionResource, v1.Scale]:
        """Returns the target's resource and its Scale object.

        Raises: _Failed.
        """
        try:
            resource = await references.resource_of(self._client, reference)
            return resource, await self._client.get(
                resource, reference["name"], namespace, subresource="scale"
            )
        except (references.UnknownKind, StatusError, Unavailable, TimeoutError) as error:
            event = "FailedGetScale", str(error)
            raise _SyncFailed("AbleToScale", "FailedGetScale", f"{_NO_SCALE}{error}", event) from error

    async def _update_scale_with_retries(
        self, resource: GroupVersionResource, scale: v1.Scale, desired_replicas: int, rescale_reason: str
    ) -> None:
        """Writes the new replica count, retrying on conflicts.

        Raises: _Failed.
        """
        try:
            for _ in range(_MAX_CONFLICT_RETRIES):
                try:
                    await self._write_scale(resource, scale, desired_replicas)
                    return
                except StatusError as error:
                    if not is_conflict(error):
                        raise
                # Conflicts are common because the target's controller keeps updating its status.
                scale = await identity.reread(self._client, resource, scale, subresource="scale")
            await self._write_scale(resource, scale, desired_replicas)
        except (StatusError, Unavailable, TimeoutError) as error:
            event = "FailedRescale", f"New size: {desired_replicas}; reason: {rescale_reason}; error: {error}"
            text = f"the HPA controller was unable to update the target scale: {error}"
            raise _SyncFailed("AbleToScale", "FailedUpdateScale", text, event) from error

    async def _write_scale(
        self, resource: GroupVersionResource, scale: v1.Scale, desired_replicas: int
    ) -> None:
        updated_scale: v1.Scale = {
            **scale,
            "spec": {**(scale.get("spec") or {}), "replicas": desired_replicas},
        }
        await self._client.update(resource, updated_scale, subresource="scale")

    def _resolve_target_pods(self, key: ObjectKey, scale: v1.Scale) -> Target:
        """Finds the target's pods and checks that no other HPA selects them.

        Raises: _Failed.
        """
        text = str((scale.get("status") or {}).get("selector") or "")
        if not text:
            message = "the HPA target's scale is missing a selector"
            event = "SelectorRequired", "selector is required"
            raise _invalid_selector_error("InvalidSelector", message, event)
        try:
            selector = selectors.parse_labels(text)
        except selectors.SelectorError as error:
            message = f"couldn't convert selector into a corresponding internal selector object: {error}"
            raise _invalid_selector_error("InvalidSelector", message) from error
        self._pod_selector_by_hpa[key] = selector
        pods = [
            pod for pod in self._pod_informer.lister.list(key.namespace) if selector.matches(labels_of(pod))
        ]
        conflicting_hpas = [
            str(other_key)
            for other_key, other_selector in self._pod_selector_by_hpa.items()
            if other_key.namespace == key.namespace
            and any(other_selector.matches(labels_of(pod)) for pod in pods)
        ]
        if len(conflicting_hpas) > 1:
            hpa_names = " ".join(sorted(conflicting_hpas)[:2])
            message = f"pods by selector {text} are controlled by more than one HPA (e.g. [{hpa_names}])"
            raise _invalid_selector_error("AmbiguousSelector", message)
        desired_replicas = int(scale["spec"].get("replicas") or 0)
        current_replicas = int((scale.get("status") or {}).get("replicas") or 0)
        return Target(key.namespace, desired_replicas, current_replicas, pods, text)

    async def _compute_replicas_for_metrics(
        self,
        key: ObjectKey,
        autoscaler: v1.HorizontalPodAutoscaler,
        scale: v1.Scale,
        status: v1.HorizontalPodAutoscalerStatus,
    ) -> MetricProposal:
        """Returns the highest recommendation of all metrics. A failed metric blocks scaling down.

        Raises: _Failed.
        """
        target, settings = self._resolve_target_pods(key, scale), self._calculation_settings(autoscaler)
        proposals: list[MetricProposal] = []
        # Not the errors themselves, whose tracebacks refer to this frame.
        failures: list[tuple[str, str, str]] = []
        metrics = autoscaler["spec"]["metrics"]
        # Clients match statuses to metrics by position, so a failed metric leaves an empty entry.
        status["currentMetrics"] = [{"type": ""} for _ in metrics]
        for position, metric in enumerate(metrics):
            try:
                proposals.append(
                    await self._replica_calculator.compute_for_metric(
                        metric, target, settings, self._clock.now()
                    )
                )
            except MetricFailed as failure:
                self._recorder.event(autoscaler, "Warning", failure.reason, str(failure))
                failures.append((failure.reason, str(failure), failure.summary))
            else:
                status["currentMetrics"][position] = proposals[-1].status
        best_proposal = max(proposals, key=lambda proposal: proposal.replicas, default=None)
        if best_proposal is None or (failures and best_proposal.replicas < target.wanted):
            reason, message, first_summary = failures[0]
            text = f"the HPA was unable to compute the replica count: {message}"
            summary = f"({len(failures)} invalid out of {len(metrics)})"
            event = _NOT_COMPUTED, f"invalid metrics {summary}, first error is: {first_summary}"
            raise _SyncFailed("ScalingActive", reason, text, event)
        text = f"the HPA was able to successfully calculate a replica count from {best_proposal.metric}"
        self._set_hpa_condition(status, "ScalingActive", True, "ValidMetricFound", text)
        return best_proposal._replace(replicas=max(0, best_proposal.replicas))  # A metric can be negative.

    def _calculation_settings(self, autoscaler: v1.HorizontalPodAutoscaler) -> replicas.Settings:
        """Returns the settings from the flags, overridden by the HPA's own tolerances."""
        rules = autoscaler["spec"].get("behavior") or {}
        default = self._options.horizontal_pod_autoscaler_tolerance

        def tolerance_for_direction(direction: Literal["scaleUp", "scaleDown"]) -> float:
            tolerance_override = (rules.get(direction) or {}).get("tolerance")
            return default if tolerance_override is None else float(quantity.parse(tolerance_override))

        return replicas.Settings(
            scale_up=tolerance_for_direction("scaleUp"),
            scale_down=tolerance_for_direction("scaleDown"),
            cpu_initialization_period=self._options.horizontal_pod_autoscaler_cpu_initialization_period,
            initial_readiness_delay=self._options.horizontal_pod_autoscaler_initial_readiness_delay,
        )
