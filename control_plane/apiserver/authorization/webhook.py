"""Webhook authorization, which delegates decisions through SubjectAccessReviews.

Responses are cached, by default longer if they allow, so a revoked permission does not take effect
immediately.

Source: k8s.io/apiserver/plugin/pkg/authorizer/webhook/webhook.go.
"""

import time
from collections.abc import Callable
from typing import Any, Literal, Protocol

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.authorization import conditions, interface, metrics, selector_requirements
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.webhook import review_status
from control_plane.apiserver.webhook.error_messages import CallFailed

CACHE_SIZE = 8192
#: Requests with longer attributes are not cached, so that clients cannot exhaust memory.
_CACHEABLE_LENGTH = 10_000


class ReviewClient(Protocol):
    """Implemented by ``webhook.client.WebhookClient``."""

    async def post(self, body: Object, timeout: float | None = None) -> Object:
        """Posts a review and returns the response.

        Raises: CallFailed.
        """


class WebhookAuthorizer:
    """Sends SubjectAccessReviews of ``version`` v1 or v1beta1 and caches the decisions.

    The TTLs are in seconds, and 0 disables caching. ``on_error`` is the verdict if the call or a condition
    fails.
    """

    def __init__(
        self,
        client: ReviewClient,
        *,
        name: str = "default",
        version: str = "v1",
        authorized_ttl: float = 300.0,
        unauthorized_ttl: float = 30.0,
        on_error: Literal["no-opinion", "deny"] = "no-opinion",
        matching: conditions.MatchConditions | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._client = client
        self._webhook_name = name
        self._review_version = version
        self._ttl_by_allowed = {True: authorized_ttl, False: unauthorized_ttl}
        self._verdict_on_error = on_error
        self._match_conditions = matching
        self._clock = clock
        self._decision_cache: dict[bytes, tuple[float, interface.Decision]] = {}
        metrics.webhook_metrics()

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        spec = review_spec(attributes)
        if self._match_conditions is not None:
            try:
                if not self._match_conditions.match(spec):
                    return interface.Decision("no-opinion")
            except conditions.ConditionFailed as error:
                return interface.Decision(self._verdict_on_error, error=str(error))
        key = msgspec.json.encode(spec)
        cached_decision = self._decision_cache.get(key)
        if cached_decision is not None and cached_decision[0] > self._clock():
            return cached_decision[1]
        try:
            status = await self._send_review(spec)
        except CallFailed as error:
            return interface.Decision(self._verdict_on_error, error=str(error))
        decision = _decision_from_status(status)
        ttl = self._ttl_by_allowed[bool(status.get("allowed"))]
        if ttl > 0 and _attributes_length(attributes) < _CACHEABLE_LENGTH:
            if len(self._decision_cache) >= CACHE_SIZE:
                self._evict_expired()
            self._decision_cache[key] = (self._clock() + ttl, decision)
        return decision

    def rules_for(self, user: UserInfo, namespace: str) -> interface.Rules:
        return interface.Rules([], [], True, "webhook authorizer does not support user rule resolution")

    async def _send_review(self, spec: Object) -> dict[str, Any]:
        webhook_metrics = metrics.webhook_metrics()
        start_time = self._clock()
        result = "error"
        request_spec = spec
        if self._review_version == "v1beta1" and "groups" in spec:
            request_spec = {**spec, "group": spec["groups"]}
            del request_spec["groups"]
        review: Object = {
            "kind": "SubjectAccessReview",
            "apiVersion": f"authorization.k8s.io/{self._review_version}",
            "metadata": {"creationTimestamp": None},
            "spec": request_spec,
            "status": {"allowed": False},
        }
        try:
            status = review_status.read(await self._client.post(review))
            result = "success"
        except CallFailed as error:
            result = "timeout" if error.timed_out else "error"
            if self._verdict_on_error == "no-opinion":
                webhook_metrics.fail_open_counter.labels(self._webhook_name, result).inc()
            raise
        finally:
            webhook_metrics.evaluations_counter.labels(self._webhook_name, result).inc()
            webhook_metrics.duration_histogram.labels(self._webhook_name, result).observe(
                self._clock() - start_time
            )
        return status

    def _evict_expired(self) -> None:
        """Evicts expired entries, and clears the cache if it is still full."""
        now = self._clock()
        self._decision_cache = {key: value for key, value in self._decision_cache.items() if value[0] > now}
        if len(self._decision_cache) >= CACHE_SIZE:
            self._decision_cache.clear()


def review_spec(attributes: interface.AuthorizationAttributes) -> Object:
    """The spec of a SubjectAccessReview; empty fields are left out."""
    user = attributes.user
    spec: Object = {}
    if attributes.is_resource_request:
        resource: Object = {
            field: value
            for field in ("namespace", "verb", "group", "version", "resource", "subresource", "name")
            if (value := getattr(attributes, field))
        }
        for field, requirements in (
            (
                "fieldSelector",
                selector_requirements.to_review_requirements(
                    selector_requirements.field_requirements(attributes)
                ),
            ),
            (
                "labelSelector",
                selector_requirements.to_review_requirements(
                    selector_requirements.label_requirements(attributes)
                ),
            ),
        ):
            if requirements:
                resource[field] = {"requirements": requirements}
        spec["resourceAttributes"] = resource
    else:
        spec["nonResourceAttributes"] = {
            field: value for field in ("path", "verb") if (value := getattr(attributes, field))
        }
    if user.name:
        spec["user"] = user.name
    if user.groups:
        spec["groups"] = list(user.groups)
    if user.extra:
        spec["extra"] = {key: list(values) for key, values in user.extra.items()}
    if user.uid:
        spec["uid"] = user.uid
    return spec


def _decision_from_status(status: dict[str, Any]) -> interface.Decision:
    is_allowed, is_denied = bool(status.get("allowed")), bool(status.get("denied"))
    reason = str(status.get("reason") or "")
    if is_allowed and is_denied:
        problem = "webhook subject access review returned both allow and deny response"
        return interface.Decision("deny", reason, problem)
    return interface.Decision("deny" if is_denied else "allow" if is_allowed else "no-opinion", reason)


def _attributes_length(attrs: interface.AuthorizationAttributes) -> int:
    values = (
        attrs.namespace,
        attrs.verb,
        attrs.group,
        attrs.version,
        attrs.resource,
        attrs.subresource,
        attrs.name,
        attrs.path,
    )
    return sum(map(len, values)) + len(attrs.field_selector) + len(attrs.label_selector)
