"""The routes' schemas.

Source: sigs.k8s.io/gateway-api v1.6.3, its standard channel: fields, types, limits, defaults and rules.
"""

from kubeforge.objects.gateway_api.parts import (
    CONTROLLER,
    EXACT_HOST,
    GROUP,
    HOST,
    NAME,
    NAMESPACE,
    PORT,
    SECTION,
    Rule,
    Schema,
    array_schema,
    cel_optional_string,
    conditions_schema,
    enum_schema,
    group_schema,
    integer_schema,
    kind_schema,
    local_reference_schema,
    object_schema,
    section_name_rules,
    string_schema,
)

_TOKEN = r"^[A-Za-z0-9!#$%&'*+\-.^_\x60|~]+$"
_METHODS = ("GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH")


def parent_ref_schema() -> Schema:
    return object_schema(
        "name",
        group=group_schema(default=GROUP),
        kind=kind_schema(default="Gateway"),
        name=NAME,
        namespace=NAMESPACE,
        port=PORT,
        sectionName=SECTION,
    )


_PARENT_RULES = section_name_rules(
    "parent", " && " + " == ".join(cel_optional_string("__namespace__", variable) for variable in "ab")
)


def route_status_schema() -> Schema:
    parent_status = object_schema(
        "conditions controllerName parentRef",
        conditions={**conditions_schema(), "minItems": 1},
        controllerName=CONTROLLER,
        parentRef=parent_ref_schema(),
    )
    return object_schema("parents", parents=array_schema(parent_status, 32))


def _backend_ref_schema(**extra_fields: Schema) -> Schema:
    rule = (
        "(size(self.group) == 0 && self.kind == 'Service') ? has(self.port) : true",
        "a Service reference requires port",
    )
    return object_schema(
        "name",
        rule,
        group=group_schema(default=""),
        kind=kind_schema(default="Service"),
        name=NAME,
        namespace=NAMESPACE,
        port=PORT,
        **extra_fields,
    )


_WEIGHT = integer_schema(0, 1_000_000, default=1)


def _header_modifier_schema() -> Schema:
    header = object_schema("name value", name=string_schema(256, 1, _TOKEN), value=string_schema(4096, 1))
    names = array_schema({"type": "string"}, 16, form="set")
    return object_schema(
        add=array_schema(header, 16, key="name"), remove=names, set=array_schema(header, 16, key="name")
    )


def _request_mirror_schema() -> Schema:
    fraction = object_schema(
        "numerator",
        ("self.numerator <= self.denominator", "numerator is greater than denominator"),
        denominator=integer_schema(1, default=100),
        numerator=integer_schema(0),
    )
    exclusive_rule = (
        "!(has(self.percent) && has(self.fraction))",
        "percent and fraction are mutually exclusive",
    )
    return object_schema(
        "backendRef",
        exclusive_rule,
        backendRef=_backend_ref_schema(),
        fraction=fraction,
        percent=integer_schema(0, 100),
    )


def _path_modifier_schema() -> Schema:
    fields = {"ReplaceFullPath": "replaceFullPath", "ReplacePrefixMatch": "replacePrefixMatch"}
    rules = [
        (
            f"(self.type == '{modifier_type}') == has(self.{field})",
            f"type {modifier_type} and {field} must be set together",
        )
        for modifier_type, field in fields.items()
    ]
    return object_schema(
        "type", *rules, type=enum_schema(*fields), **{field: string_schema(1024) for field in fields.values()}
    )


def _cors_schema() -> Schema:
    def name_set_schema(max_items: int, items: Schema, *, is_open: bool = True) -> Schema:
        wildcard_rule = ("!('*' in self && self.size() > 1)", "'*' cannot be combined with other values")
        return array_schema(items, max_items, *[wildcard_rule][: int(is_open)], form="set")

    methods = (*_METHODS, "*")
    origin = r"(^\*$)|(^(http(s)?):\/\/(((\*\.)?([a-zA-Z0-9\-]+\.)*[a-zA-Z0-9-]+|\*)(:([0-9]{1,5}))?)$)"
    header = string_schema(256, 1, _TOKEN)
    return object_schema(
        allowCredentials={"type": "boolean"},
        allowHeaders=name_set_schema(64, header),
        allowMethods=name_set_schema(9, enum_schema(*methods)),
        allowOrigins=name_set_schema(64, string_schema(253, 1, origin)),
        exposeHeaders=name_set_schema(64, header, is_open=False),
        maxAge=integer_schema(1, default=5),
    )


def _filters_schema(*, is_http: bool) -> Schema:
    filter_schemas = {
        "RequestHeaderModifier": _header_modifier_schema(),
        "ResponseHeaderModifier": _header_modifier_schema(),
        "RequestMirror": _request_mirror_schema(),
    }
    if is_http:
        redirect_schema = object_schema(
            hostname=EXACT_HOST,
            path=_path_modifier_schema(),
            port=PORT,
            scheme=enum_schema("http", "https"),
            statusCode={"type": "integer", "default": 302, "enum": [301, 302, 303, 307, 308]},
        )
        rewrite_schema = object_schema(hostname=EXACT_HOST, path=_path_modifier_schema())
        filter_schemas |= {"RequestRedirect": redirect_schema, "URLRewrite": rewrite_schema}
    filter_schemas["ExtensionRef"] = local_reference_schema()
    if is_http:
        filter_schemas["CORS"] = _cors_schema()
    fields = {"URLRewrite": "urlRewrite", "CORS": "cors"}
    field_names = {
        filter_type: fields.get(filter_type, filter_type[0].lower() + filter_type[1:])
        for filter_type in filter_schemas
    }
    union_rules = [
        (
            f"has(self.{field}) == (self.type == '{filter_type}')",
            f"type {filter_type} and {field} must be set together",
        )
        for filter_type, field in field_names.items()
    ]
    item = object_schema(
        "type",
        *union_rules,
        type=enum_schema(*filter_schemas),
        **{field_names[filter_type]: filter_schemas[filter_type] for filter_type in filter_schemas},
    )
    rules = [
        (
            f"self.filter(f, f.type == '{filter_type}').size() <= 1",
            f"the filter {filter_type} can only be used once",
        )
        for filter_type in filter_schemas
        if filter_type not in ("RequestMirror", "ExtensionRef")
    ]
    if is_http:
        conflict = "self.exists(f, f.type == 'RequestRedirect') && self.exists(f, f.type == 'URLRewrite')"
        rules.append((f"!({conflict})", "RequestRedirect and URLRewrite are mutually exclusive"))
    return array_schema(item, 16, *rules)


def _name_value_matches_schema(name_pattern: str, max_items: int) -> Schema:
    """Return the schema of header or query parameter matches."""
    item = object_schema(
        "name value",
        name=string_schema(256, 1, name_pattern),
        type=enum_schema("Exact", "RegularExpression", default="Exact"),
        value=string_schema(max_items, 1),
    )
    return array_schema(item, 16, key="name")


_UNLESS_REGEX_PATH = "!(self.type in ['Exact', 'PathPrefix']) || "
_PATH_CHARACTERS = r"^(?:[-A-Za-z0-9/._~!$&'()*+,;=:@]|[%][0-9a-fA-F]{2})+$"
_PATH_RULES: tuple[Rule, ...] = (
    (f"{_UNLESS_REGEX_PATH}self.value.startsWith('/')", "a path must start with /"),
    *(
        (f"{_UNLESS_REGEX_PATH}!self.value.contains('{sequence}')", f"a path must not contain {sequence}")
        for sequence in ("//", "/./", "/../", "%2f", "%2F", "#")
    ),
    *(
        (f"{_UNLESS_REGEX_PATH}!self.value.endsWith('{suffix}')", f"a path must not end in {suffix}")
        for suffix in ("/..", "/.")
    ),
    (
        f'{_UNLESS_REGEX_PATH}self.value.matches(r"""{_PATH_CHARACTERS}""")',
        "a path must only contain characters that are valid in a URL",
    ),
)
_MATCH_ALL = {"path": {"type": "PathPrefix", "value": "/"}}


def _cel_has_prefix_replacement(parent: str, field: str) -> str:
    path = f"f.{field}.path"
    change = (
        f"has(f.{field}) && has({path}) && {path}.type == 'ReplacePrefixMatch' && "
        f"has({path}.replacePrefixMatch)"
    )
    return f"has({parent}.filters) && {parent}.filters.exists_one(f, {change})"


_HTTP_RULE_VALIDATIONS: tuple[Rule, ...] = (
    (
        "!has(self.backendRefs) || size(self.backendRefs) == 0 || !has(self.filters) || "
        "!self.filters.exists(f, has(f.requestRedirect))",
        "a rule with RequestRedirect must not have backendRefs",
    ),
    *(
        (
            f"({condition}) ? size(self.matches) == 1 && has(self.matches[0].path) && "
            "self.matches[0].path.type == 'PathPrefix' : true",
            f"replacePrefixMatch of {field} needs exactly one match, a PathPrefix",
        )
        for field in ("requestRedirect", "urlRewrite")
        for condition in (
            _cel_has_prefix_replacement("self", field),
            # As upstream, this does not apply if several backends replace the prefix.
            (
                "has(self.backendRefs) && "
                f"self.backendRefs.exists_one(b, {_cel_has_prefix_replacement('b', field)})"
            ),
        )
    ),
)


def _total_matches_rule(size: str) -> Rule:
    return f"self.map(r, {size}).sum() <= 128", "a route has more than 128 matches"


def _route_spec_schema(required_fields: str, rules: Schema, hostnames: Schema | None = None) -> Schema:
    hosts = {"hostnames": hostnames} if hostnames else {}
    return object_schema(
        required_fields,
        **hosts,
        parentRefs=array_schema(parent_ref_schema(), 32, *_PARENT_RULES),
        rules=rules,
    )


def http_route_schema() -> Schema:
    path = object_schema(
        "",
        *_PATH_RULES,
        default=_MATCH_ALL["path"],
        type=enum_schema("Exact", "PathPrefix", "RegularExpression", default="PathPrefix"),
        value=string_schema(1024, default="/"),
    )
    match = object_schema(
        headers=_name_value_matches_schema(_TOKEN, 4096),
        method=enum_schema(*_METHODS),
        path=path,
        queryParams=_name_value_matches_schema(_TOKEN, 1024),
    )
    duration = string_schema(pattern="^([0-9]{1,5}(h|m|s|ms)){1,4}$")
    timeout_rule = (
        "!(has(self.request) && has(self.backendRequest) && duration(self.request) != duration('0s') && "
        "duration(self.backendRequest) > duration(self.request))",
        "backendRequest is longer than request",
    )
    rule = object_schema(
        "",
        *_HTTP_RULE_VALIDATIONS,
        backendRefs=array_schema(
            _backend_ref_schema(filters=_filters_schema(is_http=True), weight=_WEIGHT), 16
        ),
        filters=_filters_schema(is_http=True),
        matches=array_schema(match, 64, default=[_MATCH_ALL]),
        name=SECTION,
        timeouts=object_schema("", timeout_rule, backendRequest=duration, request=duration),
    )
    match_limit = _total_matches_rule("r.matches.size()")
    rules = array_schema(rule, 16, match_limit, least=1, default=[{"matches": [_MATCH_ALL]}])
    return _route_spec_schema("", rules, array_schema(HOST, 16))


def grpc_route_schema() -> Schema:
    unless_exact = "(has(self.type) && self.type != 'Exact') || "
    service = r'self.service.matches(r"""^(?i)\.?[a-z_][a-z_0-9]*(\.[a-z_][a-z_0-9]*)*$""")'
    method = object_schema(
        "",
        ("has(self.type) ? has(self.service) || has(self.method) : true", "service or method is required"),
        (f"{unless_exact}!has(self.service) || {service}", "service is not a valid service name"),
        (
            f'{unless_exact}!has(self.method) || self.method.matches(r"""^[A-Za-z_][A-Za-z_0-9]*$""")',
            "method is not a valid method name",
        ),
        method=string_schema(1024),
        service=string_schema(1024),
        type=enum_schema("Exact", "RegularExpression", default="Exact"),
    )
    rule = object_schema(
        backendRefs=array_schema(
            _backend_ref_schema(filters=_filters_schema(is_http=False), weight=_WEIGHT), 16
        ),
        filters=_filters_schema(is_http=False),
        matches=array_schema(
            object_schema(headers=_name_value_matches_schema(_TOKEN, 4096), method=method), 64
        ),
        name=SECTION,
    )
    match_limit = _total_matches_rule("has(r.matches) ? r.matches.size() : 0")
    return _route_spec_schema("", array_schema(rule, 16, match_limit), array_schema(HOST, 16))


def stream_route_schema(*, has_hosts: bool) -> Schema:
    """Return the spec schema of TLSRoute, or of TCPRoute without `has_hosts`."""
    rule = object_schema(
        "backendRefs",
        backendRefs=array_schema(_backend_ref_schema(weight=_WEIGHT), 16, least=1),
        name=SECTION,
    )
    rules = array_schema(rule, 1, least=1)
    if not has_hosts:
        return _route_spec_schema("rules", rules)
    address = ("self.all(h, !isIP(h))", "a hostname must not be an IP address")
    return _route_spec_schema("hostnames rules", rules, array_schema(HOST, 1024, address, least=1))
