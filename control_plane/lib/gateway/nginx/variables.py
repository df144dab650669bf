"""Translates NGINX's variables into HAProxy's samples; pure."""

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from urllib.parse import quote

from control_plane.lib.gateway.escaping import escape_log_format

#: The gateway has replaced the client's values of the headers that are read here.
_SAFE_IN_URL = {
    "args": "query",
    "best_http_host": "req.fhdr(x-forwarded-host)",
    "document_uri": "var(txn.path)",
    "escaped_request_uri": "var(txn.uri),url_enc",
    "host": "var(txn.host)",
    "http_host": "req.fhdr(x-forwarded-host)",
    "https": "req.hdr(x-forwarded-proto),regsub(^https$,on),regsub(^http$,)",
    "is_args": "query,regsub(.+,?)",
    "pass_access_scheme": "req.hdr(x-forwarded-proto)",
    "pass_port": "req.hdr(x-forwarded-port)",
    "proxy_add_x_forwarded_for": "req.hdr(x-real-ip)",
    "query_string": "query",
    "remote_addr": "req.hdr(x-real-ip)",
    "request_method": "var(txn.method)",
    "request_uri": "var(txn.uri)",
    "scheme": "req.hdr(x-forwarded-proto)",
    "server_name": "var(txn.host)",
    "server_port": "req.hdr(x-forwarded-port)",
    "the_real_ip": "req.hdr(x-real-ip)",
    "uri": "var(txn.path)",
    **{str(number): f"var(txn.group{number})" for number in range(1, 10)},
}
#: Variables that describe the Ingress. ``variable_setup_rules`` sets them.
INGRESS_VARIABLES = ("namespace", "ingress_name", "service_name", "service_port")
#: Variables that describe the client certificate. They are empty without one.
_CONNECTION_SAMPLES = {
    "ssl_client_i_dn": "ssl_c_i_dn(,0,rfc2253)",
    "ssl_client_s_dn": "ssl_c_s_dn(,0,rfc2253)",
    "ssl_client_serial": "ssl_c_serial,hex",
    "ssl_client_fingerprint": "ssl_c_sha1,hex,lower",
}
_REQUEST_ID = "req.fhdr(x-request-id,1)"
#: ``auth_request_set`` is compiled into variables with this prefix and the number of a response header.
AUTH_HEADER = "auth_header"
_VARIABLE = re.compile(r"\$(\{\w+\}|[0-9]|\w*)", re.ASCII)
_PREFIXED = re.compile(rf"(http_|cookie_|arg_)(\w{{1,100}})|{AUTH_HEADER}[0-9]{{1,3}}", re.ASCII)


def haproxy_sample(name: str) -> str:
    """Return the sample that reads a variable while the request is processed. Raises: ValueError."""
    if mapped_sample := _SAFE_IN_URL.get(name) or _CONNECTION_SAMPLES.get(name):
        return mapped_sample
    if name in ("req_id", "request_id"):
        return _REQUEST_ID
    match = _PREFIXED.fullmatch(name)
    if match is None and name not in INGRESS_VARIABLES:
        raise ValueError(f"the variable ${name[:50]} is not supported")
    if match is None or not match[1]:
        return f"var(txn.{name})"
    header = match[2].replace("_", "-")
    return {"http_": f"req.fhdr({header},1)", "cookie_": f"req.cook({match[2]})"}.get(
        match[1], f"url_param({match[2]})"
    )


def is_safe_in_url(name: str) -> bool:
    """Return whether a variable's value cannot have spaces. Raises: ValueError for an unknown one."""
    return haproxy_sample(name).startswith("url_param(") or name in _SAFE_IN_URL or name in INGRESS_VARIABLES


def variable_names(template: str) -> list[str]:
    return [name.strip("{}") for name in _VARIABLE.findall(template)]


def capture_groups(value: str) -> set[str]:
    """Return the numbers of the capture groups that a template uses."""
    return {name for name in variable_names(value) if name.isdecimal()}


def rename_variables(template: str, new_names: Mapping[str, str]) -> str:
    def rename_variable(match: re.Match[str]) -> str:
        name = match[1].strip("{}")
        return f"${{{new_names[name]}}}" if name in new_names else match[0]

    return _VARIABLE.sub(rename_variable, template)


def remove_variables(template: str, names: Container[str]) -> str:
    return _VARIABLE.sub(lambda match: "" if match[1].strip("{}") in names else match[0], template)


def validate_request_template(template: str) -> str:
    """Check that a subrequest can evaluate a template. Raises: ValueError."""
    for name in variable_names(template):
        haproxy_sample(name)
        if (
            name in (*INGRESS_VARIABLES, *_CONNECTION_SAMPLES)
            or name.isdecimal()
            or name.startswith(AUTH_HEADER)
        ):
            raise ValueError(f"the variable ${name} is not supported in an authentication request")
    return template


def saved_variable_sample(name: str) -> str:
    """Return the sample for the value that a variable had when ``save_variable_rules`` ran.

    Responses can use it.
    """
    original_sample = haproxy_sample(name)
    return original_sample if original_sample.startswith("var(") else f"var(txn.saved_{name.lower()})"


def save_variable_rules(used: Iterable[str]) -> Iterator[str]:
    """Yield the rules that keep the values of variables from later changes to the request."""
    for name in sorted(set(used)):
        if saved_variable_sample(name) != haproxy_sample(name):
            yield f"http-request set-{saved_variable_sample(name)} {haproxy_sample(name)}"


def to_haproxy_log_format(value: str, *, saved: bool = False) -> str:
    """Return a template as one word in HAProxy's log format. Raises: ValueError."""
    parts = _VARIABLE.split(value)
    to_sample = saved_variable_sample if saved else haproxy_sample
    return "".join(
        f"%[{to_sample(segment.strip('{}'))}]" if index % 2 else escape_log_format(segment)
        for index, segment in enumerate(parts)
    )


def variable_setup_rules(rules: Iterable[str], ingress_values: Mapping[str, str]) -> Iterator[str]:
    """Yield the rules that set the variables which ``rules`` read. The values are names from the API."""
    rules_text = " ".join(rules)
    yield "http-request set-var(txn.uri) pathq"
    if "var(txn.method)" in rules_text:
        yield "http-request set-var(txn.method) method"
    for name, value in ingress_values.items():
        if value and f"var(txn.{name})" in rules_text:
            yield f"http-request set-var(txn.{name}) str({quote(value, safe='')}),url_dec"
