"""The ImagePolicyWebhook plugin, which lets an external service approve container images.

Source: kubernetes/plugin/pkg/admission/imagepolicy (admission.go, config.go, doc.go).
"""

from collections import OrderedDict
from typing import Final, Protocol

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.component_base import configfile
from control_plane.lib.clock import Clock
from control_plane.lib.duration import format_duration
lazy from control_plane.apiserver.webhook import error_messages, kubeconfig, review_status

API_VERSION: Final = "imagepolicy.k8s.io/v1alpha1"
AUDIT_PREFIX: Final = "imagepolicywebhook.image-policy.k8s.io/"
FAILED_OPEN: Final = "alpha.image-policy.k8s.io/failed-open"
CACHE_SIZE: Final = 1024
_EPHEMERAL: Final = plugin.Target("", "pods", "ephemeralcontainers")
#: The timeout for each attempt to call the webhook.
TIMEOUT_SECONDS: Final = 30.0


class Webhook(Protocol):
    """The client that posts an ImageReview."""

    async def post(self, body: Object, timeout: float) -> Object: ...


class Settings(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The ``imagePolicy`` section of the configuration file.

    The TTLs are in seconds and ``retryBackoff`` in milliseconds. 0 selects the default and -1 disables one.
    """

    kube_config_file: str = ""
    allow_ttl: int = msgspec.field(default=0, name="allowTTL")
    deny_ttl: int = msgspec.field(default=0, name="denyTTL")
    retry_backoff: int = 0
    default_allow: bool = False


class _ConfigFile(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    image_policy: Settings


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """The validated settings, with all durations in seconds."""

    kubeconfig: str
    allow_ttl: float
    deny_ttl: float
    retry_backoff: float
    default_allow: bool


def _normalize_duration(
    name: str, value: int, unit: float, minimum: float, maximum: float, default: float
) -> float:
    if value == -1:
        return 0.0
    if value == 0:
        return default
    seconds = value * unit
    if not minimum <= seconds <= maximum:
        minimum_text = format_duration(minimum) if minimum else "1ns"
        raise ValueError(
            f"ImagePolicyWebhook: {name}: valid value is between {minimum_text} and "
            f"{format_duration(maximum)}, got {format_duration(seconds)}"
        )
    return seconds


def read_configuration(document: Object | None) -> Policy:
    """Decodes and validates the plugin's configuration.

    Raises: UsageError, ValueError for an invalid configuration.
    """
    if document is None:
        raise ValueError("ImagePolicyWebhook: no configuration: a kubeConfigFile for the webhook is required")
    settings = configfile.decode(document, _ConfigFile, "ImagePolicyWebhook").image_policy
    if not settings.kube_config_file:
        raise ValueError("ImagePolicyWebhook: imagePolicy.kubeConfigFile is required")
    return Policy(
        kubeconfig=settings.kube_config_file,
        retry_backoff=_normalize_duration("retryBackoff", settings.retry_backoff, 0.001, 0.0, 300.0, 0.5),
        allow_ttl=_normalize_duration("allowTTL", settings.allow_ttl, 1.0, 1.0, 1800.0, 300.0),
        deny_ttl=_normalize_duration("denyTTL", settings.deny_ttl, 1.0, 1.0, 1800.0, 30.0),
        default_allow=settings.default_allow,
    )


class ImagePolicyWebhook(plugin.Plugin):
    """Admits a pod if the webhook allows its images, and caches the decision."""

    name = "ImagePolicyWebhook"
    validates = {plugin.PODS: plugin.WRITE, _EPHEMERAL: plugin.UPDATE}

    def __init__(self, policy: Policy, webhook: Webhook, clock: Clock) -> None:
        self._policy = policy
        self._webhook_client = webhook
        self._clock = clock
        #: An LRU cache from the encoded review spec to its status and expiry time.
        self._response_cache: OrderedDict[bytes, tuple[Object, float]] = OrderedDict()

    async def validate(self, attributes: AdmissionAttributes) -> None:
        pod = attributes.object
        assert pod is not None
        spec = pod.get("spec") or {}
        fields = ("ephemeralContainers",) if attributes.subresource else ("containers", "initContainers")
        images = [container.get("image") or "" for field in fields for container in spec.get(field) or ()]
        annotations = {
            key: value for key, value in meta.annotations_of(pod).items() if ".image-policy.k8s.io/" in key
        }
        review_spec: Object = {"containers": [{"image": image} for image in images]}
        if annotations:
            review_spec["annotations"] = annotations
        review_spec["namespace"] = attributes.namespace
        status = await self._request_review(attributes, review_spec)
        if status is None:
            return
        for key, value in (status.get("auditAnnotations") or {}).items():
            attributes.context.audit_annotations[AUDIT_PREFIX + key] = str(value)
        if status.get("allowed"):
            return
        if status.get("reason"):
            text = f"image policy webhook backend denied one or more images: {status['reason']}"
            raise plugin.forbidden_error(attributes, text)
        raise plugin.forbidden_error(attributes, "one or more images rejected by webhook backend")

    async def _request_review(self, attributes: AdmissionAttributes, review_spec: Object) -> Object | None:
        """Returns the review's status, or None if the call failed and ``defaultAllow`` is set."""
        key = msgspec.json.encode(review_spec)
        cached_response = self._response_cache.get(key)
        now = self._clock.monotonic()
        if cached_response is not None and now < cached_response[1]:
            self._response_cache.move_to_end(key)
            return cached_response[0]
        review = {
            "kind": "ImageReview",
            "apiVersion": API_VERSION,
            "metadata": {"creationTimestamp": None},
            "spec": review_spec,
            "status": {"allowed": False},
        }
        try:
            status = review_status.read(await self._webhook_client.post(review, TIMEOUT_SECONDS))
        except error_messages.CallFailed as error:
            self._handle_failure(attributes, error)
            return None
        ttl = self._policy.allow_ttl if status.get("allowed") else self._policy.deny_ttl
        self._response_cache[key] = (status, now + ttl)
        self._response_cache.move_to_end(key)
        if len(self._response_cache) > CACHE_SIZE:
            self._response_cache.popitem(last=False)
        return status

    def _handle_failure(self, attributes: AdmissionAttributes, error: Exception) -> None:
        if not self._policy.default_allow:
            raise plugin.forbidden_error(attributes, str(error)) from error
        attributes.context.audit_annotations[AUDIT_PREFIX + "failed-open"] = "true"
        assert attributes.object is not None
        metadata = attributes.object["metadata"]
        metadata["annotations"] = {**(metadata.get("annotations") or {}), FAILED_OPEN: "true"}


def build_plugin(document: Object | None, clock: Clock) -> ImagePolicyWebhook:
    """Builds the plugin and its webhook client.

    Raises: UsageError, ValueError for a configuration or a kubeconfig that cannot be used.
    """
    policy = read_configuration(document)
    backoff = kubeconfig.RetryPolicy(duration=policy.retry_backoff)
    webhook = kubeconfig.webhook_from_kubeconfig(policy.kubeconfig, timeout=TIMEOUT_SECONDS, backoff=backoff)
    return ImagePolicyWebhook(policy, webhook, clock)
