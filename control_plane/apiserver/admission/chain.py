"""Runs the admission plugins in order, first the mutating and then the validating phase.

Source: k8s.io/apiserver/pkg/admission/chain.go.
"""

from collections.abc import Awaitable, Callable, Sequence
from time import perf_counter

import msgspec

from control_plane.api import memo
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.metrics import BUCKETS, METRICS
from control_plane.apiserver.admission.plugin import Plugin, Target
from control_plane.lib.metrics.histogram import Histogram

_CACHE_SIZE = 4096
_FIRST_BUCKET_SECONDS = BUCKETS[0]


class _Phase(msgspec.Struct, frozen=True):
    """The plugins that handle one kind of request in one phase, with the histograms for admitted requests.

    Each of ``calls`` has a plugin's name, its method and its histogram.
    """

    step: str
    calls: tuple[tuple[str, Callable[[AdmissionAttributes], Awaitable[None]], Histogram], ...]
    histogram: Histogram


#: The phase for a group, resource, subresource and operation.
_PhaseCache = memo.Memo[tuple[str, str, str, Operation], _Phase]


class Chain:
    """The enabled admission plugins, in the order in which they run."""

    def __init__(self, plugins: Sequence[Plugin]) -> None:
        self.plugins = tuple(plugins)
        self._mutating_phases: _PhaseCache = memo.Memo(_CACHE_SIZE)
        self._validating_phases: _PhaseCache = memo.Memo(_CACHE_SIZE)

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        key = (attributes.group, attributes.resource, attributes.subresource, attributes.operation)
        phase = self._mutating_phases.get(key)
        if phase is None:
            phase = self._build_phase("admit", Target(*key[:3]), key[3])
            self._mutating_phases.store(key, phase)
        await _run_phase(phase, attributes)

    async def validate(self, attributes: AdmissionAttributes) -> None:
        key = (attributes.group, attributes.resource, attributes.subresource, attributes.operation)
        phase = self._validating_phases.get(key)
        if phase is None:
            phase = self._build_phase("validate", Target(*key[:3]), key[3])
            self._validating_phases.store(key, phase)
        await _run_phase(phase, attributes)

    def _build_phase(self, step: str, target: Target, operation: Operation) -> _Phase:
        calls = tuple(
            (
                plugin.name,
                plugin.mutate if step == "admit" else plugin.validate,
                METRICS.plugin_histogram(plugin.name, step, operation, rejected=False),
            )
            for plugin in self.plugins
            if (plugin.is_mutating if step == "admit" else plugin.is_validating)(target, operation)
        )
        return _Phase(step, calls, METRICS.step_histogram(step, operation, rejected=False))


async def _run_phase(phase: _Phase, attributes: AdmissionAttributes) -> None:
    """Calls and times each plugin. One plugin's end is the next one's start, which saves a clock reading."""
    started_at = previous = perf_counter()
    while True:
        for name, call, histogram in phase.calls:
            try:
                await call(attributes)
            except BaseException:
                now, step, operation = perf_counter(), phase.step, attributes.operation
                METRICS.plugin_histogram(name, step, operation, rejected=True).observe(now - previous)
                METRICS.observe(step, operation, now - started_at, rejected=True)
                raise
            now = perf_counter()
            seconds = now - previous
            previous = now
            if seconds <= _FIRST_BUCKET_SECONDS:  # Nearly always, and this saves a call and a search.
                histogram.bucket_counts[0] += 1
                histogram.observed_sum += seconds
            else:
                histogram.observe(seconds)
        reinvocation = attributes.reinvocation
        if reinvocation is None or not reinvocation.required or reinvocation.again or phase.step != "admit":
            break
        # Every plugin sees the changes of webhooks and policies, which follow their own reinvocationPolicy.
        reinvocation.again = True
    phase.histogram.observe(previous - started_at)
