"""The schemas of GatewayClass, Gateway, ListenerSet and ReferenceGrant.

Source: sigs.k8s.io/gateway-api v1.6.3, its standard channel: fields, types, limits, defaults and rules.
"""

from __future__ import annotations

from kubeforge.stages.builtin_objects.gateway_api import parts
from kubeforge.stages.builtin_objects.gateway_api.parts import (
    CONTROLLER,
    DOMAIN,
    GROUP,
    HOST,
    NAME,
    NAMESPACE,
    PORT,
    SECRET,
    SECTION,
    Rule,
    Schema,
    array,
    choice,
    conditions,
    group,
    kind,
    local_reference,
    number,
    record,
    text,
    texts,
    with_rules,
)

_EPOCH = "1970-01-01T00:00:00Z"
_ADDRESS = rf"^Hostname|IPAddress|NamedAddress|{DOMAIN}\/[A-Za-z0-9\/\-._~%!$&'()*+,;=:]+$"
_QUALIFIED = rf"^({DOMAIN}/)?([A-Za-z0-9][-A-Za-z0-9_.]{{0,61}})?[A-Za-z0-9]$"


def pending_conditions(*kinds: str) -> list[Schema]:
    """The conditions that an object has before its controller looks at it."""
    shared = {"lastTransitionTime": _EPOCH, "message": "Waiting for controller", "reason": "Pending"}
    return [{**shared, "status": "Unknown", "type": kind} for kind in kinds]


def _selector() -> Schema:
    atomic = {"type": "array", "x-kubernetes-list-type": "atomic"}
    expression = record(
        "key operator", key=text(), operator=text(), values={**atomic, "items": {"type": "string"}}
    )
    made = record(
        matchExpressions={**atomic, "items": expression},
        matchLabels={"type": "object", "additionalProperties": {"type": "string"}},
    )
    return {**made, "x-kubernetes-map-type": "atomic"}


def gateway_class() -> tuple[Schema, Schema]:
    """Return the spec and status schemas of GatewayClass."""
    fixed = ("self == oldSelf", "the value is immutable")
    spec = record(
        "controllerName",
        controllerName=with_rules({**CONTROLLER}, (fixed,)),
        description=text(64),
        parametersRef=local_reference(namespace=NAMESPACE),
    )
    features = array(record("name", name=text()), 64, key="name")
    start = pending_conditions("Accepted")
    return spec, record(
        default={"conditions": start}, conditions=conditions(default=start), supportedFeatures=features
    )


def _address(*, has_value: bool) -> Schema:
    """Return an address schema. `has_value` requires the value, which a spec may omit."""
    is_host = f'self.value.matches(r"""{parts.HOST_PATTERN}""")'
    if not has_value:
        is_host = f"(!has(self.value) || {is_host})"
    made = record(
        "value" if has_value else "",
        (f"self.type == 'Hostname' ? {is_host} : true", "value must be a valid hostname"),
        type=text(253, 1, _ADDRESS, default="IPAddress"),
        value=text(253, int(has_value)),
    )
    addresses = {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]}
    kind = {"enum": ["IPAddress"]}
    made["oneOf"] = [
        {"properties": {"type": kind, "value": addresses}},
        {"properties": {"type": {"not": kind}}},
    ]
    return made


def _from(*choices: str) -> Schema:
    """Return the schema that selects the namespaces of allowed routes or listeners."""
    default = choices[-1]
    made = record(default={"from": default}, selector=_selector())
    made["properties"]["from"] = choice(*choices, default=default)
    return made


def _listener() -> Schema:
    needs = "self.mode == 'Terminate' ? size(self.certificateRefs) > 0 || size(self.options) > 0 : true"
    tls = record(
        "",
        (needs, "mode Terminate requires certificateRefs or options"),
        certificateRefs=array(SECRET, 64),
        mode=choice("Terminate", "Passthrough", default="Terminate"),
        options=texts(16, most=4096),
    )
    kinds = array(record("kind", group=group(default=GROUP), kind=kind()), 8)
    routes = record(
        default={"namespaces": {"from": "Same"}}, kinds=kinds, namespaces=_from("All", "Selector", "Same")
    )
    protocol = rf"^[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?$|{DOMAIN}\/[A-Za-z0-9]+$"
    return record(
        "name port protocol",
        allowedRoutes=routes,
        hostname=HOST,
        name=SECTION,
        port=PORT,
        protocol=text(255, 1, protocol),
        tls=tls,
    )


_LISTENERS: tuple[Rule, ...] = (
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


def _unique(kind: str) -> Rule:
    rule = (
        f"self.all(a, a.type == '{kind}' && has(a.value) ? "
        "self.exists_one(b, b.type == a.type && has(b.value) && b.value == a.value) : true)"
    )
    return rule, f"values of type {kind} must be unique"


def _infrastructure() -> Schema:
    rules = (
        (f'self.all(key, key.matches(r"""{_QUALIFIED}"""))', "a key is not a qualified name"),
        ("self.all(key, key.split('/')[0].size() < 253)", "the prefix of a key is too long"),
    )
    labels = texts(8, most=63, pattern="^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$")
    return record(
        annotations=with_rules(texts(16, most=4096), rules),
        labels=with_rules(labels, rules),
        parametersRef=local_reference(),
    )


def gateway() -> tuple[Schema, Schema]:
    authorities = array(local_reference(namespace=NAMESPACE), 16, least=1)
    mode = choice("AllowValidOnly", "AllowInsecureFallback", default="AllowValidOnly")
    validated = record(validation=record("caCertificateRefs", caCertificateRefs=authorities, mode=mode))
    once = ("self.all(a, self.exists_one(b, a.port == b.port))", "ports must be unique")
    frontend = record(
        "default", perPort=array(record("port tls", port=PORT, tls=validated), 64, once, key="port")
    )
    frontend["properties"]["default"] = validated
    spec = record(
        "gatewayClassName listeners",
        addresses=array(_address(has_value=False), 16, _unique("IPAddress"), _unique("Hostname")),
        allowedListeners=record(namespaces=_from("All", "Selector", "Same", "None")),
        gatewayClassName=NAME,
        infrastructure=_infrastructure(),
        listeners=array(_listener(), 64, *_LISTENERS, least=1, key="name"),
        tls=record(backend=record(clientCertificateRef=SECRET), frontend=frontend),
    )
    return spec, _status(addresses=array(_address(has_value=True), 16), attachedListenerSets=number())


def listener_set() -> tuple[Schema, Schema]:
    parent = record(
        "name",
        group=group(default=GROUP),
        kind=kind(default="Gateway"),
        name=NAME,
        namespace=NAMESPACE,
    )
    listeners = array(_listener(), 64, *_LISTENERS, least=1, key="name")
    return record("listeners parentRef", listeners=listeners, parentRef=parent), _status()


def _status(**more: Schema) -> Schema:
    """Return the status schema of a kind that has listeners."""
    start = pending_conditions("Accepted", "Programmed")
    listener = record(
        "attachedRoutes conditions name",
        attachedRoutes=number(),
        conditions=conditions(),
        name=SECTION,
        supportedKinds=array(record("kind", group=group(default=GROUP), kind=kind()), 8),
    )
    made = record(
        default={"conditions": start},
        conditions=conditions(default=start),
        listeners=array(listener, 64, key="name"),
    )
    made["properties"] |= more
    return made


def reference_grant() -> Schema:
    who = record("group kind namespace", group=group(), kind=kind(), namespace=NAMESPACE)
    what = record("group kind", group=group(), kind=kind(), name=NAME)
    made = record("from to", to=array(what, 16, least=1))
    made["properties"]["from"] = array(who, 16, least=1)
    return made
