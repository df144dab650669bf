"""Compiles webhook configurations when they change and keeps them in call order.

Source: k8s.io/apiserver/pkg/admission/configuration, pkg/admission/plugin/webhook/accessors.go.
"""

import base64
import logging
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.admission import matching
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.storage.interface import Event, Store
from control_plane.apiserver.webhook import client

log = logging.getLogger(__name__)

#: The metric labels of the two phases.
type Phase = Literal["admit", "validating"]
PREFIXES: dict[Phase, str] = {
    "admit": "mutatingwebhookconfigurations",
    "validating": "validatingwebhookconfigurations",
}
DEFAULT_TIMEOUT = 10


class Condition(msgspec.Struct, frozen=True):
    """A webhook's named match condition."""

    name: str
    expression: str


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A compiled webhook with a unique ``key``. ``problem`` is set if its configuration is invalid."""

    key: str
    configuration: str
    name: str
    phase: Phase
    client_config: client.ClientConfig
    criteria: matching.Criteria
    conditions: tuple[Condition, ...]
    fail_open: bool
    side_effects: str
    timeout: float
    versions: tuple[str, ...]
    reinvoke: bool
    problem: str = ""


def compile_configuration(obj: Object, phase: Phase) -> tuple[Webhook, ...]:
    name = meta.name_of(obj)
    name_counts: dict[str, int] = {}
    result = []
    for entry in obj.get("webhooks") or ():
        # Names may repeat in objects that were stored by old releases.
        occurrence = name_counts[entry["name"]] = name_counts.get(entry["name"], -1) + 1
        result.append(_compile_webhook(name, f"{name}/{entry['name']}/{occurrence}", entry, phase))
    return tuple(result)


def _compile_webhook(configuration: str, key: str, entry: Object, phase: Phase) -> Webhook:
    problem = ""
    try:
        criteria = matching.webhook_criteria(entry)
    except ValueError as error:
        # Requests that match the rules fail with the selector's error.
        problem = str(error)
        criteria = matching.Criteria(rules=matching.parse_rules(entry.get("rules")))
    config = client.ClientConfig()
    try:
        config = parse_client_config(entry.get("clientConfig") or {})
    except ValueError as error:
        problem = problem or f"clientConfig.caBundle: {error}"
    return Webhook(
        key=key,
        configuration=configuration,
        name=entry["name"],
        phase=phase,
        client_config=config,
        criteria=criteria,
        conditions=tuple(
            Condition(item.get("name") or "", item.get("expression") or "")
            for item in entry.get("matchConditions") or ()
        ),
        fail_open=entry.get("failurePolicy") == "Ignore",
        side_effects=entry.get("sideEffects") or "",
        timeout=float(entry.get("timeoutSeconds") or DEFAULT_TIMEOUT),
        versions=tuple(entry.get("admissionReviewVersions") or ()),
        reinvoke=entry.get("reinvocationPolicy") == "IfNeeded",
        problem=problem,
    )


def parse_client_config(config: Object) -> client.ClientConfig:
    """Parses a ``clientConfig`` field.

    Raises: ValueError if ``caBundle`` is not base64.
    """
    service: Any = config.get("service")
    bundle = base64.b64decode(config.get("caBundle") or "")
    if service is None:
        return client.ClientConfig(url=config.get("url") or "", ca_bundle=bundle)
    return client.ClientConfig(
        service=client.ServiceReference(
            namespace=service.get("namespace") or "",
            name=service.get("name") or "",
            path=service.get("path") or "",
            port=int(service.get("port") or 443),
        ),
        ca_bundle=bundle,
    )


class Source:
    """The current webhooks of one phase: static manifests first, then by configuration name."""

    def __init__(self, store: Store, phase: Phase) -> None:
        self._phase = phase
        self._webhooks_by_config: dict[str, tuple[Webhook, ...]] = {}
        self._api_webhooks: tuple[Webhook, ...] = ()
        self._static_webhooks: tuple[Webhook, ...] = ()
        self._all_webhooks: tuple[Webhook, ...] = ()
        store.subscribe(PREFIXES[phase], self._on_configuration_event)

    def webhooks_for(self, attributes: AdmissionAttributes) -> tuple[Webhook, ...]:
        """Returns the webhooks that can apply to the request."""
        if not self._all_webhooks:
            return ()
        return self._static_webhooks if matching.is_exempt(attributes) else self._all_webhooks

    def replace_static_manifests(self, configurations: Iterable[Object]) -> None:
        self._static_webhooks = tuple(
            webhook for obj in configurations for webhook in compile_configuration(obj, self._phase)
        )
        self._all_webhooks = self._static_webhooks + self._api_webhooks

    def _on_configuration_event(self, event: Event) -> None:
        name = event.entry.name
        if event.type == "DELETED":
            self._webhooks_by_config.pop(name, None)
        else:
            self._webhooks_by_config[name] = compile_configuration(event.entry.decode(), self._phase)
        self._api_webhooks = tuple(
            webhook for _, webhooks in sorted(self._webhooks_by_config.items()) for webhook in webhooks
        )
        self._all_webhooks = self._static_webhooks + self._api_webhooks
