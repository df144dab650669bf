"""Limits the rate of Events per server, namespace, user, or source and object.

Source: kubernetes/plugin/pkg/admission/eventratelimit.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.component_base import configfile
from control_plane.lib.clock import Clock

API_VERSION: Final = "eventratelimit.admission.k8s.io/v1alpha1"
DEFAULT_CACHE_SIZE: Final = 4096


class Limit(msgspec.Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True):
    """The settings of one token bucket limit. ``cache_size`` bounds its LRU cache of buckets."""

    type: str = ""
    qps: int = 0
    burst: int = 0
    cache_size: int = 0


class Configuration(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The configuration of the EventRateLimit plugin."""

    limits: tuple[Limit, ...] = ()


def _source_and_object_key(attributes: AdmissionAttributes) -> str:
    event: Object = attributes.object or {}
    source = event.get("source") or event.get("deprecatedSource") or {}
    involved_object = event.get("involvedObject") or event.get("regarding") or {}
    parts = [source.get(field) for field in ("component", "host")]
    parts += [involved_object.get(field) for field in ("kind", "namespace", "name", "uid", "apiVersion")]
    return "".join(str(part or "") for part in parts)


_KEY_FUNCTIONS: Final[dict[str, Callable[[AdmissionAttributes], str]]] = {
    "Server": lambda attributes: "",
    "Namespace": lambda attributes: attributes.namespace,
    "User": lambda attributes: attributes.context.user.name,
    "SourceAndObject": _source_and_object_key,
}


def read_configuration(document: Object | None) -> Configuration:
    """Decodes and validates the plugin's configuration.

    Raises: UsageError, ValueError for an invalid configuration.
    """
    if document is None:
        raise ValueError("EventRateLimit: limits: Invalid value: null: must not be empty")
    actual_type = (document.get("apiVersion"), document.get("kind"))
    if actual_type != (API_VERSION, "Configuration"):
        raise ValueError(
            f"EventRateLimit: expected {API_VERSION}, Configuration, found {actual_type[0]}, {actual_type[1]}"
        )
    body = {key: value for key, value in document.items() if key not in ("apiVersion", "kind", "metadata")}
    configuration = configfile.decode(body, Configuration, "EventRateLimit")
    problems = _validate_configuration(configuration)
    if problems:
        raise ValueError("EventRateLimit: " + plugin.format_aggregate(map(str, problems)))
    return configuration


def _validate_configuration(configuration: Configuration) -> list[FieldError]:
    if not configuration.limits:
        return [errors.field_invalid("limits", [], "must not be empty")]
    field_errors: list[FieldError] = []
    for index, limit in enumerate(configuration.limits):
        path = f"limits[{index}]"
        if limit.type not in _KEY_FUNCTIONS:
            field_errors.append(errors.field_not_supported(f"{path}.type", limit.type, tuple(_KEY_FUNCTIONS)))
        for name in ("burst", "qps"):
            if getattr(limit, name) <= 0:
                text = "must be positive"
                field_errors.append(errors.field_invalid(f"{path}.{name}", getattr(limit, name), text))
        if limit.type != "Server" and limit.cache_size < 0:
            text = "must not be negative"
            field_errors.append(errors.field_invalid(f"{path}.cacheSize", limit.cache_size, text))
    return field_errors


class _Bucket:
    """Holds ``tokens`` as they were at ``refilled_at`` (seconds of the monotonic clock)."""

    __slots__ = ("refilled_at", "tokens")

    def __init__(self, tokens: float, at: float) -> None:
        self.tokens, self.refilled_at = tokens, at


class Enforcer:
    """One limit of the configuration with its buckets."""

    def __init__(self, limit: Limit, clock: Clock) -> None:
        self.limit_config = limit
        self._clock = clock
        self._max_buckets = 1 if limit.type == "Server" else limit.cache_size or DEFAULT_CACHE_SIZE
        self._token_buckets: OrderedDict[str, _Bucket] = OrderedDict()

    def try_accept(self, key: str) -> bool:
        """Takes one token if there is one."""
        now = self._clock.monotonic()
        bucket = self._token_buckets.get(key)
        if bucket is None:
            bucket = self._token_buckets[key] = _Bucket(float(self.limit_config.burst), now)
            if len(self._token_buckets) > self._max_buckets:
                self._token_buckets.popitem(last=False)
        else:
            self._token_buckets.move_to_end(key)
        bucket.tokens = min(
            float(self.limit_config.burst), bucket.tokens + (now - bucket.refilled_at) * self.limit_config.qps
        )
        bucket.refilled_at = now
        if bucket.tokens < 1:
            return False
        bucket.tokens -= 1
        return True


class EventRateLimit(plugin.Plugin):
    """Rejects Events that exceed a configured rate limit."""

    name = "EventRateLimit"
    validates = {
        plugin.Target("", "events"): plugin.WRITE,
        plugin.Target("events.k8s.io", "events"): plugin.WRITE,
    }

    def __init__(self, configuration: Object | None, clock: Clock) -> None:
        """Creates an enforcer for each configured limit.

        Raises: UsageError, ValueError.
        """
        self._enforcers = [Enforcer(limit, clock) for limit in read_configuration(configuration).limits]

    async def validate(self, attributes: AdmissionAttributes) -> None:
        if attributes.dry_run:
            return
        exceeded_limits = []
        # Every limit counts the event, also after another one has refused it.
        for enforcer in self._enforcers:
            key = _KEY_FUNCTIONS[enforcer.limit_config.type](attributes)
            if not enforcer.try_accept(key):
                exceeded_limits.append(f"limit reached on type {enforcer.limit_config.type} for key {key}")
        if exceeded_limits:
            # There is no Retry-After, because clients would then send each rejected Event ten more times.
            message = f"Too many requests: {plugin.format_aggregate(exceeded_limits)}"
            raise errors.StatusError(429, "TooManyRequests", message)
