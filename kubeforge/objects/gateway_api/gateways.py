"""The schemas of GatewayClass, Gateway, ListenerSet and ReferenceGrant.

Source: sigs.k8s.io/gateway-api v1.6.3, its standard channel: fields, types, limits, defaults and rules.
"""

from kubeforge.objects.gateway_api import parts
from kubeforge.objects.gateway_api.parts import (
    CONTROLLER,
    DOMAIN,
    GROUP,
    HOST,
    NAME,
    NAMESPACE,
    PORT,
    SECRET_REFERENCE,
    SECTION,
    Rule,
    Schema,
    array_schema,
    conditions_schema,
    enum_schema,
    group_schema,
    integer_schema,
    kind_schema,
    local_reference_schema,
    object_schema,
    string_map_schema,
    string_schema,
    with_validation_rules,
)

_EPOCH = "1970-01-01T00:00:00Z"
_ADDRESS = rf"^Hostname|IPAddress|NamedAddress|{DOMAIN}\/[A-Za-z0-9\/\-._~%!$&'()*+,;=:]+$"
_QUALIFIED_NAME = rf"^({DOMAIN}/)?([A-Za-z0-9][-A-Za-z0-9_.]{{0,61}})?[A-Za-z0-9]$"


def pending_conditions(*kinds: str) -> list[Schema]:
    """The conditions that an object has before its controller looks at it."""
    common_fields = {"lastTransitionTime": _EPOCH, "message": "Waiting for controller", "reason": "Pending"}
    return [{**common_fields, "status": "Unknown", "type": condition_type} for condition_type in kinds]


def _label_selector_schema() -> Schema:
    atomic_list = {"type": "array", "x-kubernetes-list-type": "atomic"}
    expression = object_schema(
        "key operator",
        key=string_schema(),
        operator=string_schema(),
        values={**atomic_list, "items": {"type": "string"}},
    )
    schema = object_schema(
        matchExpressions={**atomic_list, "items": expression},
        matchLabels={"type": "object", "additionalProperties": {"type": "string"}},
    )
    return {**schema, "x-kubernetes-map-type": "atomic"}


def gateway_class_schemas() -> tuple[Schema, Schema]:
    """Return the spec and status schemas of GatewayClass."""
    immutable_rule = ("self == oldSelf", "the value is immutable")
    spec = object_schema(
        "controllerName",
        controllerName=with_validation_rules({**CONTROLLER}, (immutable_rule,)),
        description=string_schema(64),
        parametersRef=local_reference_schema(namespace=NAMESPACE),
    )
    features = array_schema(object_schema("name", name=string_schema()), 64, key="name")
    start = pending_conditions("Accepted")
    return spec, object_schema(
        default={"conditions": start}, conditions=conditions_schema(default=start), supportedFeatures=features
    )


def _address_schema(*, has_value: bool) -> Schema:
    """Return an address schema. `has_value` requires the value, which a spec may omit."""
    is_host = f'self.value.matches(r"""{parts.HOST_PATTERN}""")'
    if not has_value:
        is_host = f"(!has(self.value) || {is_host})"
    schema = object_schema(
        "value" if has_value else "",
        (f"self.type == 'Hostname' ? {is_host} : true", "value must be a valid hostname"),
        type=string_schema(253, 1, _ADDRESS, default="IPAddress"),
        value=string_schema(253, int(has_value)),
    )
    addresses = {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]}
    type_schema = {"enum": ["IPAddress"]}
    schema["oneOf"] = [
        {"properties": {"type": type_schema, "value": addresses}},
        {"properties": {"type": {"not": type_schema}}},
    ]
    return schema


def _allowed_namespaces_schema(*choices: str) -> Schema:
    """Return the schema that selects the namespaces of allowed routes or listeners."""
    default = choices[-1]
    schema = object_schema(default={"from": default}, selector=_label_selector_schema())
    schema["properties"]["from"] = enum_schema(*choices, default=default)
    return schema


def _listener_schema() -> Schema:
    has_cert_rule = (
        "self.mode == 'Terminate' ? size(self.certificateRefs) > 0 || size(self.options) > 0 : true"
    )
    tls = object_schema(
        "",
        (has_cert_rule, "mode Terminate requires certificateRefs or options"),
        certificateRefs=array_schema(SECRET_REFERENCE, 64),
        mode=enum_schema("Terminate", "Passthrough", default="Terminate"),
        options=string_map_schema(16, most=4096),
    )
    kinds = array_schema(object_schema("kind", group=group_schema(default=GROUP), kind=kind_schema()), 8)
    routes = object_schema(
        default={"namespaces": {"from": "Same"}},
        kinds=kinds,
        namespaces=_allowed_namespaces_schema("All", "Selector", "Same"),
    )
    protocol = rf"^[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?$|{DOMAIN}\/[A-Za-z0-9]+$"
    return object_schema(
        "name port protocol",
        allowedRoutes=routes,
        hostname=HOST,
        name=SECTION,
        port=PORT,
        protocol=string_schema(255, 1, protocol),
        tls=tls,
    )


_LISTENER_RULES: tuple[Rule, ...] = (
    (
        "self.all(l, !(l.protocol in ['HTTP', 'TCP', 'UDP'] && has(l.tls)))",
        "tls can only be set for the protocols HTTPS and TLS",
    ),
    (
        "self.all(l, l.protocol != 'HTTPS' || !has(l.tls) || l.tls.mode in ['', 'Terminate'])",
        "tls.mode must be Terminate for protocol HTTPS",
    ),
    (
        "self.all(l, l.protocol != 'TLS' || (has(l.tls) && has(l.tls.mode) && l.tls.mode != ''))",
        "protocol TLS requires tls.mode",
    ),
    (
        "self.all(l, !(l.protocol in ['TCP', 'UDP']) || !has(l.hostname) || l.hostname == '')",
        "hostname must not be set for the protocols TCP and UDP",
    ),
    ("self.all(a, self.exists_one(b, a.name == b.name))", "listener names must be unique"),
    (
        "self.all(a, self.exists_one(b, a.port == b.port && a.protocol == b.protocol && "
        "has(a.hostname) == has(b.hostname) && (!has(a.hostname) || a.hostname == b.hostname)))",
        "two listeners have the same port, protocol and hostname",
    ),
)


def _unique_address_rule(address_type: str) -> Rule:
    rule = (
        f"self.all(a, a.type == '{address_type}' && has(a.value) ? "
        "self.exists_one(b, b.type == a.type && has(b.value) && b.value == a.value) : true)"
    )
    return rule, f"values of type {address_type} must be unique"


def _infrastructure_schema() -> Schema:
    rules = (
        (f'self.all(key, key.matches(r"""{_QUALIFIED_NAME}"""))', "a key is not a qualified name"),
        ("self.all(key, key.split('/')[0].size() < 253)", "the prefix of a key is too long"),
    )
    labels = string_map_schema(8, most=63, pattern="^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$")
    return object_schema(
        annotations=with_validation_rules(string_map_schema(16, most=4096), rules),
        labels=with_validation_rules(labels, rules),
        parametersRef=local_reference_schema(),
    )


def gateway_schemas() -> tuple[Schema, Schema]:
    ca_refs = array_schema(local_reference_schema(namespace=NAMESPACE), 16, least=1)
    mode = enum_schema("AllowValidOnly", "AllowInsecureFallback", default="AllowValidOnly")
    validation_schema = object_schema(
        validation=object_schema("caCertificateRefs", caCertificateRefs=ca_refs, mode=mode)
    )
    unique_ports = ("self.all(a, self.exists_one(b, a.port == b.port))", "ports must be unique")
    frontend = object_schema(
        "default",
        perPort=array_schema(
            object_schema("port tls", port=PORT, tls=validation_schema), 64, unique_ports, key="port"
        ),
    )
    frontend["properties"]["default"] = validation_schema
    spec = object_schema(
        "gatewayClassName listeners",
        addresses=array_schema(
            _address_schema(has_value=False),
            16,
            _unique_address_rule("IPAddress"),
            _unique_address_rule("Hostname"),
        ),
        allowedListeners=object_schema(
            namespaces=_allowed_namespaces_schema("All", "Selector", "Same", "None")
        ),
        gatewayClassName=NAME,
        infrastructure=_infrastructure_schema(),
        listeners=array_schema(_listener_schema(), 64, *_LISTENER_RULES, least=1, key="name"),
        tls=object_schema(backend=object_schema(clientCertificateRef=SECRET_REFERENCE), frontend=frontend),
    )
    return spec, _status_schema(
        addresses=array_schema(_address_schema(has_value=True), 16), attachedListenerSets=integer_schema()
    )


def listener_set_schemas() -> tuple[Schema, Schema]:
    parent = object_schema(
        "name",
        group=group_schema(default=GROUP),
        kind=kind_schema(default="Gateway"),
        name=NAME,
        namespace=NAMESPACE,
    )
    listeners = array_schema(_listener_schema(), 64, *_LISTENER_RULES, least=1, key="name")
    return object_schema("listeners parentRef", listeners=listeners, parentRef=parent), _status_schema()


def _status_schema(**extra_fields: Schema) -> Schema:
    """Return the status schema of a kind that has listeners."""
    start = pending_conditions("Accepted", "Programmed")
    listener = object_schema(
        "attachedRoutes conditions name",
        attachedRoutes=integer_schema(),
        conditions=conditions_schema(),
        name=SECTION,
        supportedKinds=array_schema(
            object_schema("kind", group=group_schema(default=GROUP), kind=kind_schema()), 8
        ),
    )
    schema = object_schema(
        default={"conditions": start},
        conditions=conditions_schema(default=start),
        listeners=array_schema(listener, 64, key="name"),
    )
    schema["properties"] |= extra_fields
    return schema


def reference_grant_schema() -> Schema:
    source = object_schema(
        "group kind namespace", group=group_schema(), kind=kind_schema(), namespace=NAMESPACE
    )
    target = object_schema("group kind", group=group_schema(), kind=kind_schema(), name=NAME)
    schema = object_schema("from to", to=array_schema(target, 16, least=1))
    schema["properties"]["from"] = array_schema(source, 16, least=1)
    return schema
