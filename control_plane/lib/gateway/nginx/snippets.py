"""Reads the subset of NGINX's directives that snippets may use; pure.

The result holds only checked values, and no text of a snippet reaches HAProxy's configuration as syntax. One
directive outside the subset makes the whole snippet invalid, because it may be an access restriction.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Literal

import msgspec

from control_plane.lib.gateway.nginx import paths, snippet_syntax, values, variables
from control_plane.lib.gateway.nginx.snippet_syntax import Directive

Context = Literal["location", "server", "auth"]


class Condition(msgspec.Struct, frozen=True):
    """A regular expression that is searched for in a variable. ``uri`` is the decoded path."""

    variable: str
    pattern: str
    is_negated: bool = False


class Header(msgspec.Struct, frozen=True):
    """A change to a header. ``add`` applies to successes and redirects, and ``hide`` to the pod's headers."""

    action: Literal["request", "add", "add-always", "set", "hide"]
    name: str
    value: str = ""
    conditions: tuple[Condition, ...] = ()


class Step(msgspec.Struct, frozen=True):
    """Ends the rewrite phase: with a response, or with a new path if ``status`` is 0."""

    status: int
    target: str = ""
    keeps_query: bool = False
    conditions: tuple[Condition, ...] = ()
    phase: Literal["server", "block", "path"] = "path"
    """NGINX runs a server's steps, then chooses a ``location`` block or else the Ingress's path."""


class SourceRule(msgspec.Struct, frozen=True):
    """An ``allow`` or ``deny``. The first one that matches the client decides."""

    is_allowed: bool
    networks: tuple[str, ...]


class Snippet(msgspec.Struct, frozen=True):
    """What a snippet does. ``auth_headers`` are the response headers that ``auth_request_set`` reads."""

    headers: tuple[Header, ...] = ()
    steps: tuple[Step, ...] = ()
    sources: tuple[SourceRule, ...] = ()
    auth_headers: tuple[str, ...] = ()
    timeout: int = 0
    header_bytes: int = 0
    is_unlogged: bool = False

    @property
    def restricts_access(self) -> bool:
        return bool(self.sources or self.steps)

    @property
    def changes_route(self) -> bool:
        """Whether it rewrites the path before NGINX would choose a location."""
        return any(step.phase == "server" and not step.status for step in self.steps)


EMPTY = Snippet()

#: Directives that describe what HAProxy does anyway, with a pattern for their arguments.
_IGNORED_DIRECTIVES = {
    "chunked_transfer_encoding": re.compile("on|off"),
    "client_body_buffer_size": re.compile(r"\w+"),
    "client_body_timeout": re.compile(r"\w+"),
    "client_header_timeout": re.compile(r"\w+"),
    "keepalive_timeout": re.compile(r"[\w ]+"),
    "log_not_found": re.compile("on|off"),
    "proxy_buffering": re.compile("on|off"),
    "proxy_buffers": re.compile(r"[\w ]+"),
    "proxy_busy_buffers_size": re.compile(r"\w+"),
    "proxy_cache": re.compile("off"),
    "proxy_cache_bypass": re.compile(".+"),
    "proxy_http_version": re.compile(r"1\.1"),
    "proxy_intercept_errors": re.compile("off"),
    "proxy_max_temp_file_size": re.compile(r"\w+"),
    "proxy_no_cache": re.compile(".+"),
    "proxy_pass_header": re.compile(r"(?i:server|date|set-cookie)"),
    "proxy_redirect": re.compile("off"),
    "proxy_request_buffering": re.compile("on|off"),
    "send_timeout": re.compile(r"\w+"),
    "server_tokens": re.compile("off"),
}
#: HAProxy passes WebSocket upgrades on by itself.
_WEBSOCKET = {
    ("upgrade", "$http_upgrade"),
    ("connection", ""),
    ("connection", "$connection_upgrade"),
    ("connection", "$http_connection"),
    ("connection", "upgrade"),
}
_FRAMING_HEADERS = ("connection", "content-length", "te", "transfer-encoding", "upgrade", "kubeforge-backend")
_TIMEOUTS = ("grpc_read_timeout", "grpc_send_timeout", "proxy_read_timeout", "proxy_send_timeout")
_BUFFERS = ("client_header_buffer_size", "large_client_header_buffers", "proxy_buffer_size")
_REDIRECTS = (301, 302, 303, 307, 308)
_parse_text = values.pattern_parser(re.compile(r"[ -~\t\n]*", re.ASCII), "printable ASCII characters")


def snippet_parser(context: Context, first_auth_header: int = 1) -> Callable[[str], Snippet]:
    """Return a parser for an annotation's value, which raises ValueError."""
    return lambda value: _SnippetReader(context, first_auth_header).read(snippet_syntax.parse(value))


class _SnippetReader:
    def __init__(self, context: Context, first_auth_header: int) -> None:
        self._context = context
        self._first_auth_header = first_auth_header
        self._auth_variables: dict[str, str] = {}
        self._auth_headers: list[str] = []
        self._headers: list[Header] = []
        self._rewrite_steps: list[Step] = []
        self._source_rules: list[SourceRule] = []
        self._timeout_seconds = self._header_bytes = 0
        self._is_access_log_off = False

    def read(self, directives: Sequence[Directive]) -> Snippet:
        # NGINX's variables can be used before the directive that defines them.
        for directive in sorted(directives, key=lambda directive: directive.name != "auth_request_set"):
            self._read_directive(directive, ())
        return Snippet(
            tuple(self._headers),
            tuple(self._rewrite_steps),
            tuple(self._source_rules),
            tuple(self._auth_headers),
            self._timeout_seconds,
            self._header_bytes,
            self._is_access_log_off,
        )

    def _read_directive(self, directive: Directive, conditions: tuple[Condition, ...]) -> None:
        name, arguments, block = directive
        try:
            if block is not None:
                is_supported = self._context != "auth" and self._read_block(directive, block, conditions)
            elif name in _IGNORED_DIRECTIVES:
                is_supported = _IGNORED_DIRECTIVES[name].fullmatch(" ".join(arguments)) is not None
            elif self._context == "auth":
                is_supported = name == "proxy_set_header" and self._read_header_directive(name, arguments, ())
            else:
                is_supported = (
                    self._read_header_directive(name, arguments, conditions)
                    or self._read_return_or_rewrite(name, arguments, conditions)
                    or (not conditions and self._read_setting_directive(name, arguments))
                )
        except ValueError as error:
            raise ValueError(f"{name[:40]}: {error}") from None
        if not is_supported:
            raise ValueError(f"`{' '.join((name, *arguments))[:60]}` is not supported")

    def _read_block(
        self, block_directive: Directive, block: Sequence[Directive], outer_conditions: tuple[Condition, ...]
    ) -> bool:
        if block_directive.name not in ("if", "location") or len(outer_conditions) > 1:
            return False
        condition = (
            _parse_if_condition(block_directive.arguments)
            if block_directive.name == "if"
            else _parse_location_condition(block_directive.arguments)
        )
        first_step = len(self._rewrite_steps)
        for directive in block:
            self._read_directive(directive, (*outer_conditions, condition))
        if block_directive.name == "location":
            # `rewrite ... break` stays in this block, which has no pod to pass the request to.
            self._rewrite_steps[first_step:] = [
                msgspec.structs.replace(
                    step if step.status else Step(403, "", False, step.conditions), phase="block"
                )
                for step in self._rewrite_steps[first_step:]
            ]
        # A location without proxy_pass serves no pod, so it must answer all of its requests.
        if block_directive.name == "location" and not any(
            child.name in ("return", "deny") for child in block
        ):
            raise ValueError("the block must have `return` or `deny all`")
        return True

    def _read_header_directive(
        self, name: str, arguments: Sequence[str], conditions: tuple[Condition, ...]
    ) -> bool:
        def add_header(
            action: Literal["request", "add", "add-always", "set", "hide"], key: str, value: str
        ) -> None:
            key, value = (
                values.parse_token(key.strip()),
                variables.rename_variables(value.strip(), self._auth_variables),
            )
            if action == "request" and (key.lower(), value.lower()) in _WEBSOCKET:
                return
            if key.lower() == "content-length" and value in ("", "0") and conditions:
                return  # It is common next to `return 204`, and HAProxy sets it there.
            if key.lower() in _FRAMING_HEADERS or key.lower().startswith("x-kubeforge"):
                raise ValueError(f"the header {key} cannot be changed")
            if variables.capture_groups(value):
                raise ValueError("capture groups are not supported in headers")
            variables.to_haproxy_log_format(value and values.parse_printable(value))
            if self._context == "auth":
                variables.validate_request_template(value)
            self._headers.append(Header(action, key, value, conditions))

        match name, arguments:
            case "proxy_set_header" | "grpc_set_header", [key, value]:
                if self._context != "server":  # In ingress-nginx, each location overrides these.
                    add_header("request", key, value)
            case "add_header", [key, value, *flags] if flags in ([], ["always"]):
                add_header("add-always" if flags else "add", key, value)
            case "proxy_hide_header" | "grpc_hide_header", [key]:
                add_header("hide", key, "")
            case "more_set_headers" | "more_set_input_headers", [_, *_]:
                for header in arguments:
                    add_header("request" if "input" in name else "set", *header.partition(":")[::2])
            case "more_clear_headers" | "more_clear_input_headers", [_, *_]:
                for key in arguments:
                    add_header("request" if "input" in name else "set", key.removesuffix(":"), "")
            case "default_type", [value] if conditions:
                add_header("set", "Content-Type", value)
            case _:
                return False
        return True

    def _read_return_or_rewrite(
        self, name: str, arguments: Sequence[str], conditions: tuple[Condition, ...]
    ) -> bool:
        match name, arguments:
            case "return", [url] if _is_absolute_url(url):
                step = Step(302, values.parse_template(url))
            case "return", [code, *extra_args] if len(extra_args) < 2:
                status, target = values.number_parser(200, 599)(code), "".join(extra_args)
                variables.to_haproxy_log_format(
                    values.parse_template(target) if status in _REDIRECTS else _parse_text(target)
                )
                step = Step(status, "" if status in (204, 304) else target)
            case "deny", ["all"] if conditions:
                step = Step(403)
            case "rewrite", [pattern, target, *flags] if len(flags) < 2:
                step = Step(_rewrite_status(target, "".join(flags)), values.parse_template(target), True)
                conditions = (*conditions, _build_condition("uri", pattern))
            case _:
                return False
        if variables.capture_groups(step.target) and not (
            conditions and variables.is_safe_in_url(conditions[-1].variable) and not conditions[-1].is_negated
        ):
            raise ValueError("capture groups need a regular expression for the path, query or host")
        phase = "server" if self._context == "server" else "path"
        self._rewrite_steps.append(msgspec.structs.replace(step, conditions=conditions, phase=phase))
        return True

    def _read_setting_directive(self, name: str, arguments: Sequence[str]) -> bool:
        match name, arguments:
            case "allow" | "deny", [source]:
                networks = values.parse_networks("0.0.0.0/0,::/0" if source == "all" else source)
                self._source_rules.append(SourceRule(name == "allow", networks))
            case _, [duration] if name in _TIMEOUTS:
                self._timeout_seconds = max(self._timeout_seconds, values.parse_duration_seconds(duration))
            case _, [*_, size] if name in _BUFFERS:
                self._header_bytes = max(self._header_bytes, values.parse_size(size))
            case "client_max_body_size", [size] if self._context == "server":
                values.parse_size(size)  # In ingress-nginx, each location overrides it with proxy-body-size.
            case "access_log", ["off"]:
                self._is_access_log_off = True
            case "auth_request_set", [variable, source] if (
                self._context == "location"
                and variable.startswith("$")
                and source.startswith("$upstream_http_")
            ):
                header_index = self._first_auth_header + len(self._auth_headers)
                header = source.removeprefix("$upstream_http_").replace("_", "-")
                self._auth_headers.append(values.parse_token(header).lower())
                self._auth_variables[variable[1:]] = f"{variables.AUTH_HEADER}{header_index}"
            case _:
                return False
        return True


def _is_absolute_url(target: str) -> bool:
    return target.startswith(("http://", "https://", "$scheme"))


def _rewrite_status(target: str, flag: str) -> int:
    if flag == "permanent":
        return 301
    if flag == "redirect" or (_is_absolute_url(target) and flag in ("", "break", "last")):
        return 302
    if flag != "break":
        # NGINX would route the new path again, perhaps to an Ingress that restricts access.
        raise ValueError("it needs the flag break, redirect or permanent")
    return 0


def _build_condition(
    variable: str, pattern: str, *, ignores_case: bool = False, negated: bool = False
) -> Condition:
    variables.haproxy_sample(variable)
    if variable.isdecimal() or variable.startswith(variables.AUTH_HEADER):
        raise ValueError(f"the variable ${variable} is not supported in a condition")
    checked_pattern = paths.validate_pattern(pattern)
    return Condition(variable, f"(?{'i' if ignores_case else ''}:{checked_pattern})", negated)


def _parse_if_condition(arguments: Sequence[str]) -> Condition:
    words = list(arguments)
    if not (words and words[0].startswith("(") and words[-1].endswith(")")):
        raise ValueError("expected a condition in parentheses")
    words[0] = words[0][1:]
    words[-1] = words[-1][:-1]
    match words[not words[0] : len(words) - (not words[-1])]:
        case [subject] if subject.startswith("$"):
            return _build_condition(subject[1:], "^0?$", negated=True)
        case [subject, "=" | "!=" as operator, value] if subject.startswith("$") and "$" not in value:
            return _build_condition(subject[1:], f"^{re.escape(value)}$", negated=operator == "!=")
        case [subject, "~" | "~*" | "!~" | "!~*" as operator, pattern] if subject.startswith("$"):
            return _build_condition(
                subject[1:], pattern, ignores_case="*" in operator, negated="!" in operator
            )
    raise ValueError("expected a variable, alone or compared with a constant")


def _parse_location_condition(arguments: Sequence[str]) -> Condition:
    match arguments:
        case [token] if modifier := re.match(r"=|~\*?|\^~", token):
            return _parse_location_condition((modifier[0], token[modifier.end() :]))
        case ["~" | "~*" as modifier, pattern]:
            return _build_condition("uri", pattern, ignores_case=modifier == "~*")
        case ["=", path]:
            return _build_condition("uri", f"^{re.escape(path)}$")
        case ["^~", path] | [path] if path.startswith("/"):
            return _build_condition("uri", f"^{re.escape(path)}")
    raise ValueError("expected a path or a regular expression")
