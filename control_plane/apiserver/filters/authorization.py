"""The authorization filter.

Source: k8s.io/apiserver/pkg/endpoints/filters/authorization.go.
"""

import time
from collections.abc import Iterable

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily

from control_plane.api import errors
from control_plane.apiserver.authorization.interface import (
    AuthorizationAttributes,
    Authorizer,
    Decision,
    forbidden_error,
)
from control_plane.apiserver.filters.auth_metrics import ResultMetrics
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.request import RequestInfo, UserInfo

_DECISION = "authorization.k8s.io/decision"
_REASON = "authorization.k8s.io/reason"


class Authorize:
    """Rejects a request with 403 unless it is allowed, or with 500 if the authorizer failed.

    Raises: StatusError.
    """

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._result_metrics = ResultMetrics(
            "authorization", "Authorization duration in seconds broken out by result."
        )

    async def __call__(self, exchange: Exchange) -> None:
        start_time = time.perf_counter()
        attributes = authorization_attributes(exchange.user, exchange.info)
        decision = await self._authorizer.authorize(attributes)
        elapsed = time.perf_counter() - start_time
        annotations = exchange.audit_annotations
        if decision.allowed:
            self._result_metrics.observe("allowed", elapsed)
            annotations[_DECISION] = "allow"
            annotations[_REASON] = decision.reason
            return
        if decision.error:
            self._result_metrics.observe("error", elapsed)
            annotations[_REASON] = "internal error"
            raise authorizer_failure_error(exchange.request.raw_path, decision)
        self._result_metrics.observe("denied", elapsed)
        annotations[_DECISION] = "forbid"
        annotations[_REASON] = decision.reason
        raise forbidden_error(attributes, decision.reason)

    def collect(self) -> Iterable[Metric]:
        """Yields the authorization metrics."""
        attempts = CounterMetricFamily(
            "authorization_attempts",
            "Counter of authorization attempts broken down by result. It can be either 'allowed', 'denied', "
            "'no-opinion' or 'error'.",
            labels=("result",),
        )
        for result, count in self._result_metrics.counts_by_result.items():
            attempts.add_metric((result,), count)
        yield attempts
        yield self._result_metrics.duration_histogram()


def authorization_attributes(user: UserInfo, info: RequestInfo) -> AuthorizationAttributes:
    if not info.is_resource_request:
        return AuthorizationAttributes(user=user, verb=info.verb, is_resource_request=False, path=info.path)
    return AuthorizationAttributes(
        user=user,
        verb=info.verb,
        is_resource_request=True,
        group=info.group,
        version=info.version,
        namespace=info.namespace,
        resource=info.resource,
        subresource=info.subresource,
        name=info.name,
        path=info.path,
        field_selector=info.field_selector,
        label_selector=info.label_selector,
    )


def authorizer_failure_error(path: str, decision: Decision) -> errors.StatusError:
    return errors.StatusError(500, "InternalError", f'Internal Server Error: "{path}": {decision.error}')
