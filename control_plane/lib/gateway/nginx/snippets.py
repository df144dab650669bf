"""Reads the subset of NGINX's directives that snippets may use; pure.

The result holds only checked values, and no text of a snippet reaches HAProxy's configuration as syntax. One
directive outside the subset makes the whole snippet invalid, because it may be an access restriction.
"""

import re
from collections.abc import Callable, Sequence
from typing import Literal

import msgspec

from control_plane.lib.gateway.nginx import (
    harmless_directives,
    snippet_conditions,
    snippet_syntax,
    snippet_variables,
    values,
    variables,
)
from control_plane.lib.gateway.nginx.snippet_conditions import Condition as Condition
from control_plane.lib.gateway.nginx.snippet_syntax import Directive

type Context = Literal["location", "server", "auth"]


class Header(msgspec.Struct, frozen=True):
    """A change to a header. ``add`` applies to successes and redirects, and ``hide`` to the pod's headers.

    For ``expires``, the value is the number of seconds for which successes and redirects can be cached. An
    empty one leaves the pod's headers alone.
    """

    action: Literal["request", "add", "add-always", "set", "hide", "expires"]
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
    unlogged_blocks: tuple[tuple[Condition, ...], ...] = ()
    methods: tuple[str, ...] = ()
    """The methods that ``limit_except`` allows."""
    body_size: int = 0
    assigned_variables: frozenset[str] = frozenset()
    ignored: tuple[str, ...] = ()
    """The directives that are left out although they have an effect in NGINX."""
    unmet: tuple[str, ...] = ()
    """The directives that ask for a protection which the gateway does not have."""

    @property
    def restricts_access(self) -> bool:
        return bool(self.sources or self.steps or self.methods or self.unmet)

    @property
    def changes_route(self) -> bool:
        """Whether it rewrites the path before NGINX would choose a location."""
        return any(step.phase == "server" and not step.status for step in self.steps)


EMPTY = Snippet()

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
_SECONDS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800, "M": 2592000, "y": 31536000}
_MAX_EXPIRY = 10 * _SECONDS["y"]
_parse_method = values.pattern_parser(
    re.compile("GET|HEAD|POST|PUT|DELETE|MKCOL|COPY|MOVE|OPTIONS|PROPFIND|PROPPATCH|LOCK|UNLOCK|PATCH"),
    "an HTTP method",
)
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
        self._unlogged_blocks: list[tuple[Condition, ...]] = []
        self._unanswered_locations: list[Step] = []
        self._methods: tuple[str, ...] = ()
        self._body_size = 0
        self._empty_variables: set[str] = set()
        self._ignored: list[str] = []
        self._unmet: list[str] = []
        self._open_blocks: list[str] = []
        self._has_open_rewrite = False
        """A server's rewrite has no flag, so NGINX would apply later steps to the new path."""

    def read(self, directives: Sequence[Directive]) -> Snippet:
        # NGINX's variables can be used before the directive that defines them.
        resolved = snippet_variables.resolve(directives)
        for directive, conditions in sorted(resolved, key=lambda item: item[0].name != "auth_request_set"):
            self._read_directive(directive, conditions)
        self._check_request_headers(directives)
        return Snippet(
            tuple(self._headers),
            (*self._rewrite_steps, *self._unanswered_locations),
            tuple(self._source_rules),
            tuple(self._auth_headers),
            self._timeout_seconds,
            self._header_bytes,
            () in self._unlogged_blocks,
            tuple(filter(None, self._unlogged_blocks)),
            self._methods,
            self._body_size,
            frozenset(self._empty_variables)
            if self._context == "auth"
            else snippet_variables.assigned_names(directives),
            tuple(dict.fromkeys(self._ignored)),
            tuple(dict.fromkeys(self._unmet)),
        )

    def _check_request_headers(self, directives: Sequence[Directive]) -> None:
        """Reject variables that a rewrite would give other values than in NGINX, if a pod may trust them."""
        headers = [header for header in self._headers if header.action == "request"]
        if not headers or not snippet_variables.assigned_names(directives):
            return
        if snippet_variables.sets_after_rewrite(directives):
            raise ValueError("set: in a snippet that sets request headers, move it before the rewrite")
        is_rerouted = any(step.phase == "server" and not step.status for step in self._rewrite_steps)
        if is_rerouted and any(header.conditions for header in headers):
            raise ValueError("set: with a rewrite in a server-snippet, request headers cannot use an `if`")

    def _read_directive(self, directive: Directive, conditions: tuple[Condition, ...]) -> None:
        name, arguments, block = directive
        try:
            if block is not None:
                is_supported = self._context != "auth" and self._read_block(directive, block, conditions)
            elif harmless_directives.is_built_in(name, arguments):
                is_supported = True
            elif self._context == "auth" and name == "auth_request_set" and len(arguments) == 2:
                # NGINX never runs it for the authentication request itself, so the variable stays empty.
                self._empty_variables.add(arguments[0].removeprefix("$"))
                is_supported = True
            elif self._context == "auth":
                is_supported = (
                    name == "proxy_set_header"
                    and not conditions
                    and self._read_header_directive(name, arguments, ())
                )
            else:
                is_supported = (
                    self._read_header_directive(name, arguments, conditions)
                    or self._read_return_or_rewrite(name, arguments, conditions)
                    or (not conditions and self._read_setting_directive(name, arguments))
                    or self._read_other_directive(name, arguments, conditions)
                )
        except ValueError as error:
            raise ValueError(f"{name[:40]}: {error}") from None
        if (
            not is_supported
            and block is None
            and self._context != "auth"
            and harmless_directives.is_unimplemented(name)
        ):
            (self._unmet if harmless_directives.is_protection(name, arguments) else self._ignored).append(
                name
            )
        elif not is_supported:
            raise ValueError(f"`{' '.join((name, *arguments))[:60]}` is not supported")

    def _read_block(
        self, block_directive: Directive, block: Sequence[Directive], outer_conditions: tuple[Condition, ...]
    ) -> bool:
        if block_directive.name == "limit_except":
            return not outer_conditions and self._read_limit_except(block_directive.arguments, block)
        if block_directive.name not in ("if", "location") or len(self._open_blocks) > 1:
            return False
        condition = (
            snippet_conditions.parse_if(block_directive.arguments)
            if block_directive.name == "if"
            else snippet_conditions.parse_location(block_directive.arguments)
        )
        first_step = len(self._rewrite_steps)
        if any(child.name == "internal" for child in block):
            # NGINX refuses clients before it runs any other directive of the block.
            self._rewrite_steps.append(Step(404, "", False, (*outer_conditions, condition)))
        self._open_blocks.append(block_directive.name)
        for directive in block:
            self._read_directive(directive, (*outer_conditions, condition))
        self._open_blocks.pop()
        if block_directive.name == "location":
            # `rewrite ... break` stays in this block, which has no pod to pass the request to.
            self._rewrite_steps[first_step:] = [
                msgspec.structs.replace(
                    step if step.status else Step(403, "", False, step.conditions), phase="block"
                )
                for step in self._rewrite_steps[first_step:]
            ]
        # A location without proxy_pass serves no pod: NGINX looks for a file, and finds none.
        if block_directive.name == "location" and not any(
            child.name == "return" or (child.name, child.arguments) == ("deny", ("all",)) for child in block
        ):
            if block_directive.arguments[-1] == "/" and len(block_directive.arguments) == 1:
                raise ValueError(
                    "the block for / would serve no pod; move its content to configuration-snippet"
                )
            is_prefix = block_directive.arguments[0].startswith(("/", "^~"))
            if is_prefix and not any(child.name == "internal" for child in block):
                # NGINX would prefer a longer path of the Ingress, so this may hide more than it did there.
                self._ignored.append(f"location {block_directive.arguments[-1][:60]} (its paths get 404)")
            self._unanswered_locations.append(Step(404, "", False, (*outer_conditions, condition), "block"))
        return True

    def _read_limit_except(self, methods: Sequence[str], block: Sequence[Directive]) -> bool:
        if self._context != "location" or self._methods or tuple(block) != (Directive("deny", ("all",)),):
            return False
        allowed = {_parse_method(method.upper()) for method in methods}
        self._methods = tuple(sorted(allowed | ({"HEAD"} if "GET" in allowed else set())))
        return bool(allowed)

    def _read_other_directive(
        self, name: str, arguments: Sequence[str], conditions: tuple[Condition, ...]
    ) -> bool:
        """Read the directives that are valid inside blocks too."""
        match name, arguments:
            case "access_log", ["off"]:
                self._unlogged_blocks.append(conditions)
            case "expires", [time] if (seconds := _expiry_seconds(time)) is not None:
                self._headers.append(Header("expires", "Expires", str(seconds), conditions))
            case "expires", _:
                # It still overrides an outer `expires`, which could make private responses cacheable.
                self._headers.append(Header("expires", "Expires", "", conditions))
                if tuple(arguments) != ("off",):
                    self._ignored.append(name)
            case "allow" | "deny" | "internal" | "client_max_body_size", _:
                # They cannot open anything in a block that serves no pod.
                return self._open_blocks[-1:] == ["location"]
            case _:
                return False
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
            used_names = variables.variable_names(value)
            if action != "request" and any(
                map(harmless_directives.DIAGNOSTIC_VARIABLE.fullmatch, used_names)
            ):
                self._ignored.append(f"{name} {key[:40]}")
                if action != "set":
                    return
                value = ""  # It was meant to replace the pod's header.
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
        is_server_step = self._context == "server" and "location" not in self._open_blocks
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
                status = _rewrite_status(target, "".join(flags), before_routing=is_server_step)
                if status and target == "?":
                    raise ValueError("a redirect needs a target")
                step = Step(status, values.parse_template(target), True)
                conditions = (*conditions, snippet_conditions.build("uri", pattern))
            case _:
                return False
        if variables.capture_groups(step.target) and not (
            conditions and variables.is_safe_in_url(conditions[-1].variable) and not conditions[-1].is_negated
        ):
            raise ValueError("capture groups need a regular expression for the path, query or host")
        if is_server_step and self._has_open_rewrite:
            raise ValueError("an earlier rewrite needs the flag last")
        self._has_open_rewrite |= not step.status and len(arguments) == 2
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
            case "client_max_body_size", [size]:
                self._body_size = values.parse_size(size)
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


def _expiry_seconds(time: str) -> int | None:
    """Return the lifetime that ``expires`` gives a response, or None for a form that is not supported."""
    if match := re.fullmatch(r"([+-]?[0-9]{1,9})([smhdwMy]?)", time):
        return max(-1, min(int(match[1]) * _SECONDS[match[2]], _MAX_EXPIRY))
    return {"epoch": -1, "max": _MAX_EXPIRY}.get(time)


def _is_absolute_url(target: str) -> bool:
    return target.startswith(("http://", "https://", "$scheme", "${scheme}"))


def _rewrite_status(target: str, flag: str, *, before_routing: bool) -> int:
    if flag == "permanent":
        return 301
    if flag == "redirect" or (_is_absolute_url(target) and flag in ("", "break", "last")):
        return 302
    if flag != "break" and not (before_routing and flag in ("", "last")):
        # NGINX would route the new path again, perhaps to an Ingress that restricts access.
        raise ValueError("it needs the flag break, redirect or permanent")
    return 0
