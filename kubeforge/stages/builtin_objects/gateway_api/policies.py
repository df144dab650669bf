"""BackendTLSPolicy's schemas.

Source: sigs.k8s.io/gateway-api v1.6.3, its standard channel: fields, types, limits, defaults and rules.
"""

from __future__ import annotations

from kubeforge.stages.builtin_objects.gateway_api.parts import (
    CONTROLLER,
    DOMAIN,
    EXACT_HOST,
    HOST,
    SECTION,
    Schema,
    array,
    choice,
    conditions,
    local_reference,
    record,
    sections,
    text,
    texts,
)
from kubeforge.stages.builtin_objects.gateway_api.routes import parent

_QUALIFIED = r"([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9]"
_URI = r"^(([^:/?#]+):)(//([^/?#]*))([^?#]*)(\?([^#]*))?(#(.*))?"


_TARGETS = sections("target")


def _validation() -> Schema:
    fields = {"Hostname": "hostname", "URI": "uri"}
    union = [
        (
            f"(self.type == '{kind}') == has(self.{field})",
            f"type {kind} and {field} must be set together",
        )
        for kind, field in fields.items()
    ]
    name = record("type", *union, type=choice(*fields), hostname=HOST, uri=text(253, 1, _URI))
    named = "(has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0)"
    known = "(has(self.wellKnownCACertificates) && self.wellKnownCACertificates != '')"
    return record(
        "hostname",
        (f"{named} != {known}", "either caCertificateRefs or wellKnownCACertificates is required"),
        caCertificateRefs=array(local_reference(), 8),
        hostname=EXACT_HOST,
        subjectAltNames=array(name, 5),
        wellKnownCACertificates=text(253, 1, rf"^(System|({DOMAIN}/{_QUALIFIED}))$"),
    )


def backend_tls() -> tuple[Schema, Schema]:
    """Return the spec and status schemas of BackendTLSPolicy."""
    targets = array(local_reference(sectionName=SECTION), 16, *_TARGETS, least=1)
    spec = record(
        "targetRefs validation", options=texts(16, most=4096), targetRefs=targets, validation=_validation()
    )
    ancestor = record(
        "ancestorRef conditions controllerName",
        ancestorRef=parent(),
        conditions={**conditions(), "minItems": 1},
        controllerName=CONTROLLER,
    )
    return spec, record("ancestors", ancestors=array(ancestor, 16))
