"""Turns snippets into the rules of a backend; pure."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from control_plane.lib.gateway import forwarded_headers, match_cost, normalization
from control_plane.lib.gateway.nginx import paths, rewrites, variables
from control_plane.lib.gateway.nginx.output import Output
from control_plane.lib.gateway.nginx.snippets import Condition, Header, Snippet, Step

#: No step of a snippet has rewritten the path.
NOT_REWRITTEN = "!{ var(txn.step) -m found }"
_IS_MOVED = "{ var(txn.moved) -m found }"
_PHASES = ("server", "block", "path")
_SUCCESS = "{ status 200 201 204 206 301 302 303 304 307 308 }"
_DECODED_PATH = "var(txn.plain)"


def request_header_rules(headers: Iterable[Header], acl: str = "TRUE") -> Iterator[str]:
    """Yield the rules that set request headers. As in NGINX, a header with an empty value is not sent."""
    for header in headers:
        for name in (header.name, *forwarded_headers.underscore_spellings(header.name)):
            yield f"http-request del-header {name} if {acl}"
        if header.value:
            value = variables.to_haproxy_log_format(header.value, saved=True)
            yield f"http-request set-header {header.name} {value} if {acl}"
            yield f"http-request del-header {header.name} if {{ req.fhdr({header.name}) -m len 0 }}"


class Rules:
    """The rules of a host's and a path's snippets. Each method yields those of one phase."""

    def __init__(self, snippets: Sequence[Snippet], output: Output, host: str = "") -> None:
        assignments = Counter(name for snippet in snippets for name in snippet.assigned_variables)
        if shared_names := sorted(name for name, count in assignments.items() if count > 1):
            raise ValueError(
                f"${shared_names[0][:50]} is set in both server-snippet and configuration-snippet"
            )
        self._snippets = snippets
        self._unlogged_blocks = [block for snippet in snippets for block in snippet.unlogged_blocks]
        self._host = host
        self._output_collector = output
        self._headers = [header for snippet in snippets for header in snippet.headers]
        self._rewrite_steps = sorted(
            (step for snippet in snippets for step in snippet.steps),
            key=lambda step: _PHASES.index(step.phase),
        )
        self._changes_route = any(snippet.changes_route for snippet in snippets)
        conditions = [
            *(condition for header in self._headers for condition in header.conditions),
            *(condition for step in self._rewrite_steps for condition in step.conditions),
            *(condition for block in self._unlogged_blocks for condition in block),
        ]
        self._condition_numbers = {
            condition: number for number, condition in enumerate(dict.fromkeys(conditions))
        }
        self._condition_counts = Counter(_is_expensive(condition) for condition in self._condition_numbers)
        self.rewrites_path = any(not step.status and step.phase == "path" for step in self._rewrite_steps)
        self.is_guarded = bool(conditions) or any(snippet.restricts_access for snippet in snippets)
        """Whether the frontend must decode the path, and reject other spellings of it."""

    def early_request_rules(self) -> Iterator[str]:
        """Evaluate variables and conditions, and respond if a snippet says so."""
        if any(snippet.is_unlogged for snippet in self._snippets):
            yield "http-request set-log-level silent"
        yield from variables.save_variable_rules(
            name for header in self._headers for name in variables.variable_names(header.value)
        )
        if any(header.action == "request" for header in self._headers):
            yield from forwarded_headers.PUNCTUATION_RULES
        for condition, number in self._condition_numbers.items():
            # A named ACL is one word, and a line of HAProxy's configuration has at most 64.
            yield f"acl match{number} var(txn.match{number}) -m found"
            yield from self._condition_rules(condition)
        yield from self._step_rules(("server",), "txn.moved")
        if self._changes_route:
            yield from self._reroute_rules()
        for block in self._unlogged_blocks:
            yield f"http-request set-log-level silent if {self._conditions_acl(block)}"
        yield from self._step_rules(("block", "path"), "txn.step")

    def _step_rules(self, phases: tuple[str, ...], variable: str) -> Iterator[str]:
        """Respond, or set ``variable`` to the number of the first step that rewrites the path."""
        for number, step in enumerate(self._rewrite_steps):
            if step.phase not in phases:
                continue
            acl = f"!{{ var({variable}) -m found }} {self._conditions_acl(step.conditions)}"
            groups = sorted(variables.capture_groups(step.target))
            for group in groups:
                yield from self._capture_rules(step.conditions[-1], group, acl, len(groups))
            if step.status:
                yield f"{_response_rule(step)} if {acl}"
            else:
                yield f"http-request set-var({variable}) int({number}) if {acl}"

    def _reroute_rules(self) -> Iterator[str]:
        """Apply a server's rewrite. All later checks see the new path, as in NGINX."""
        yield from self._set_path_rules("server", "txn.moved")
        yield from normalization.path_rules()
        yield from paths.same_route_rules(self._host, _IS_MOVED)
        for condition, number in self._condition_numbers.items():
            yield f"http-request unset-var(txn.match{number})"
            yield from self._condition_rules(condition)

    def _set_path_rules(self, phase: str, variable: str) -> Iterator[str]:
        for number, step in enumerate(self._rewrite_steps):
            if not step.status and step.phase == phase:
                yield from rewrites.set_path_rules(step.target, f"{{ var({variable}) -m int {number} }}")

    def access_rules(self) -> Iterator[str]:
        for snippet in self._snippets:
            if snippet.methods:
                yield f"http-request return status 403 if !{{ method {' '.join(snippet.methods)} }}"
            allowed_networks: tuple[str, ...] = ()
            for rule in snippet.sources:
                if rule.is_allowed:
                    allowed_networks += rule.networks
                    continue
                exempt_condition = (
                    f" !{self._output_collector.source_acl(allowed_networks)}" if allowed_networks else ""
                )
                denied_condition = self._output_collector.source_acl(rule.networks)
                yield f"http-request return status 403 if {denied_condition}{exempt_condition}"

    def rewrite_rules(self) -> Iterator[str]:
        return self._set_path_rules("path", "txn.step")

    def header_rules(self) -> Iterator[str]:
        # Pods' headers are hidden first, whatever the order of the directives.
        yield from self._expiry_rules()
        other_headers = (header for header in self._headers if header.action != "expires")
        for header in sorted(other_headers, key=lambda header: header.action != "hide"):
            acl = self._conditions_acl(header.conditions)
            value = variables.to_haproxy_log_format(header.value, saved=True)
            if len(names := variables.variable_names(header.value)) == 1 and value.count("%[") == 1:
                non_empty = f" {{ {variables.saved_variable_sample(names[0])} -m len gt 0 }}"
            else:
                non_empty = ""
            if header.action == "request":
                yield from request_header_rules((header,), acl)
                continue
            if header.action in ("hide", "set"):
                phase = "http-response" if header.action == "hide" else "http-after-response"
                yield f"{phase} del-header {header.name} if {acl}"
            if value:
                if_success = f" {_SUCCESS}" if header.action == "add" else ""
                yield f"http-after-response add-header {header.name} {value} if {acl}{non_empty}{if_success}"

    def _expiry_rules(self) -> Iterator[str]:
        """Yield the rules for ``expires``. One in a block overrides the others, and ``add_header`` adds."""
        expiries = [header for header in self._headers if header.action == "expires"]
        expiries.sort(key=lambda header: bool(header.conditions))
        for number, header in enumerate(expiries):
            applies = self._conditions_acl(header.conditions)
            yield f"http-after-response set-var(txn.expiry) int({number}) if {applies}"
        for number, header in enumerate(expiries):
            if not header.value:
                continue
            acl = f"{{ var(txn.expiry) -m int {number} }} {_SUCCESS}"
            cache_control = "no-cache" if header.value.startswith("-") else f"max-age={header.value}"
            yield f"http-after-response set-header Expires %[date({header.value}),http_date] if {acl}"
            yield f"http-after-response set-header Cache-Control {cache_control} if {acl}"

    def _conditions_acl(self, conditions: Iterable[Condition]) -> str:
        acl_tests = (
            f"{'!' if condition.is_negated else ''}match{self._condition_numbers[condition]}"
            for condition in conditions
        )
        return " ".join(acl_tests) or "TRUE"

    def _condition_rules(self, condition: Condition) -> Iterator[str]:
        subject = _condition_sample(condition)
        pattern = _search_pattern(condition)
        # Cheap conditions share one budget, and the others another. A server's rewrite evaluates all twice.
        shares = self._condition_counts[_is_expensive(condition)] * (2 if self._changes_route else 1)
        set_match_rule = f"http-request set-var(txn.match{self._condition_numbers[condition]}) bool(1)"
        if condition.variable.startswith(("arg_", "cookie_")):
            # An ACL would try every occurrence, and NGINX reads the first.
            yield "http-request unset-var(txn.subject)"
            yield f"http-request set-var(txn.subject) {subject}"
            subject = "var(txn.subject)"
        guards, line = rewrites.guarded_pattern(subject, pattern, self._output_collector, shares=shares)
        yield from guards
        has_value = f"{{ {subject} -m len gt 0 }}"
        file = self._output_collector.add_data_file((line,))
        yield f"{set_match_rule} if {{ {subject} -m reg -f {file} }}"
        # In NGINX, a missing value is the empty string.
        yield f"{set_match_rule} if !{has_value} {{ str(x),regsub(x,) -m reg -f {file} }}"

    def _capture_rules(self, condition: Condition, group: str, acl: str, shares: int) -> Iterator[str]:
        pattern, output = _anchored_pattern(condition), self._output_collector
        if condition.variable == "uri":
            yield from rewrites.capture_rules(pattern, group, output, acl, shares)
            return
        sample = _condition_sample(condition)
        guards, line = rewrites.guarded_pattern(sample, pattern, output, acl, 2 * shares)
        yield from guards
        file = output.add_data_file((rf"{line} \{group}",))
        yield f"http-request set-var(txn.group{group}) {sample},map_regm({file}) if {acl}"


def _condition_sample(condition: Condition) -> str:
    return _DECODED_PATH if condition.variable == "uri" else variables.haproxy_sample(condition.variable)


def _anchored_pattern(condition: Condition) -> str:
    """Return the pattern for a search from the start. An unanchored one would restart the step limit."""
    return f"(?s:.*?){condition.pattern}"


def _search_pattern(condition: Condition) -> str:
    """A search finds the same without a leading ``.*``, which would make it quadratic."""
    return "(?s:.*?)" + re.sub(r"^(\(\?i?:)\.\*(?![?+*{])", r"\1", condition.pattern)


def _is_expensive(condition: Condition) -> bool:
    return bool(match_cost.estimate(_search_pattern(condition)).cost.quadratic)


def _response_rule(step: Step) -> str:
    if step.status == 444:
        return "http-request reject"
    if 300 < step.status < 309 and step.status not in (304, 305, 306):
        return rewrites.redirect_rule(step.status, step.target, keeps_query=step.keeps_query)
    body = f" content-type text/plain lf-string {_body_log_format(step.target)}" if step.target else ""
    return f"http-request return status {step.status}{body}"


def _body_log_format(template: str) -> str:
    """Return a template in HAProxy's log format. A sample would percent-encode the line breaks."""
    return r"\n".join(map(variables.to_haproxy_log_format, template.split("\n")))
