"""BackendTLSPolicy's schemas.

Source: sigs.k8s.io/gateway-api v1.6.3, its standard channel: fields, types, limits, defaults and rules.
"""

from kubeforge.objects.gateway_api.parts import (
    CONTROLLER,
    DOMAIN,
    EXACT_HOST,
    HOST,
    SECTION,
    Schema,
    array_schema,
    conditions_schema,
    enum_schema,
    local_reference_schema,
    object_schema,
    section_name_rules,
    string_map_schema,
    string_schema,
)
from kubeforge.objects.gateway_api.routes import parent_ref_schema

_QUALIFIED_NAME = r"([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9]"
_URI = r"^(([^:/?#]+):)(//([^/?#]*))([^?#]*)(\?([^#]*))?(#(.*))?"


_TARGET_RULES = section_name_rules("target")


def _validation_schema() -> Schema:
    fields = {"Hostname": "hostname", "URI": "uri"}
    union_rules = [
        (
            f"(self.type == '{san_type}') == has(self.{field})",
            f"type {san_type} and {field} must be set together",
        )
        for san_type, field in fields.items()
    ]
    name = object_schema(
        "type", *union_rules, type=enum_schema(*fields), hostname=HOST, uri=string_schema(253, 1, _URI)
    )
    has_ca_refs = "(has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0)"
    has_well_known = "(has(self.wellKnownCACertificates) && self.wellKnownCACertificates != '')"
    return object_schema(
        "hostname",
        (
            f"{has_ca_refs} != {has_well_known}",
            "either caCertificateRefs or wellKnownCACertificates is required",
        ),
        caCertificateRefs=array_schema(local_reference_schema(), 8),
        hostname=EXACT_HOST,
        subjectAltNames=array_schema(name, 5),
        wellKnownCACertificates=string_schema(253, 1, rf"^(System|({DOMAIN}/{_QUALIFIED_NAME}))$"),
    )


def backend_tls_policy_schemas() -> tuple[Schema, Schema]:
    """Return the spec and status schemas of BackendTLSPolicy."""
    targets = array_schema(local_reference_schema(sectionName=SECTION), 16, *_TARGET_RULES, least=1)
    spec = object_schema(
        "targetRefs validation",
        options=string_map_schema(16, most=4096),
        targetRefs=targets,
        validation=_validation_schema(),
    )
    ancestor = object_schema(
        "ancestorRef conditions controllerName",
        ancestorRef=parent_ref_schema(),
        conditions={**conditions_schema(), "minItems": 1},
        controllerName=CONTROLLER,
    )
    return spec, object_schema("ancestors", ancestors=array_schema(ancestor, 16))
