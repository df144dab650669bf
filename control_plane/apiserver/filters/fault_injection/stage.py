"""The request stage that injects faults, and the endpoint that configures them.

Rules come in named sets. The set of ``--faults`` is called ``flag``. Users who may access non-resource URLs,
that is administrators, manage other sets below ``/debug/faults/``. The responses are those that upstream's
server gives when it really has the problem.
"""

import logging

import msgspec

from control_plane.api import errors
from control_plane.apiserver import http
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.filters.fault_injection import injection, rules
from control_plane.component_base.flags import UsageError, read_file

log = logging.getLogger(__name__)

FLAG_RULE_SET = "flag"
_BODY_LIMIT = 1 << 20


def build_fault_injector(text: str) -> FaultInjector:
    """Builds the filter from ``--faults``, which is inline rules or a file path.

    Raises: UsageError.
    """
    injector = FaultInjector()
    is_inline = text.lstrip().startswith("{")
    data = text.encode() if is_inline else read_file(text, "faults")
    injector.set_rules(FLAG_RULE_SET, rules.parse(data, "--faults" if is_inline else text))
    return injector


class FaultInjector:
    """The fault injection filter, with its rule sets and the open watches."""

    def __init__(self) -> None:
        self._rule_sets: dict[str, rules.RuleSet] = {}
        self._open_watches: set[injection.HandlerFaults] = set()
        #: Maps each expired token to the rule set that expired it.
        self._expired_tokens: dict[str, str] = {}

    def set_rules(self, name: str, document: rules.Document) -> None:
        """Replaces a rule set and resets its counters. It also applies to open watches."""
        self.remove_rules(name)
        rule_set = self._rule_sets[name] = rules.RuleSet(document)
        log.info("fault injection %s: %d rules with seed %d", name, len(rule_set.rules), rule_set.seed)
        for watch_faults in list(self._open_watches):
            watch_faults.schedule_watch_faults(rule_set.rules)

    def remove_rules(self, name: str) -> bool:
        self._expired_tokens = {
            token: rule_set for token, rule_set in self._expired_tokens.items() if rule_set != name
        }
        return self._rule_sets.pop(name, None) is not None

    def active_rules(self) -> list[rules.ActiveRule]:
        return [active_rule for rule_set in self._rule_sets.values() for active_rule in rule_set.rules]

    async def __call__(self, exchange: Exchange) -> None:
        if not exchange.info.is_resource_request:
            return
        token = injection.service_account_token_id(exchange)
        if token in self._expired_tokens:
            raise errors.unauthorized()
        request = rules.Request(
            exchange.info,
            exchange.user,
            exchange.request.headers.get("user-agent", ""),
            injection.is_continuation(exchange),
        )
        exchange.fault_hooks = injection.HandlerFaults(
            exchange, request, self.active_rules, self._open_watches
        )
        for name, rule_set in list(self._rule_sets.items()):
            for active_rule in rule_set.rules:
                rule = active_rule.rule
                if injection.applies_in_handler(rule, exchange) or (rule.expire_tokens and not token):
                    continue
                if active_rule.should_inject(request):
                    if rule.expire_tokens:
                        self._expired_tokens[token] = name
                    await injection.inject_fault(rule, exchange)

    async def serve(self, request: http.Request, name: str) -> http.Response:
        """Lists all rule sets, or gets, replaces or deletes one. Raises: StatusError."""
        if request.method == "GET" and not name:
            return _json_response(
                {name: rule_set.status_report() for name, rule_set in self._rule_sets.items()}
            )
        if not name:
            raise errors.StatusError(405, "MethodNotAllowed", "name the set of rules: /debug/faults/NAME")
        if request.method == "PUT":
            try:
                self.set_rules(name, rules.parse(await request.read(_BODY_LIMIT), name))
            except UsageError as error:
                raise errors.bad_request(str(error)) from error
        elif request.method not in ("GET", "DELETE"):
            raise errors.StatusError(405, "MethodNotAllowed", "only GET, PUT and DELETE are served here")
        if name not in self._rule_sets:
            raise errors.StatusError(404, "NotFound", f'there is no set of fault rules named "{name}"')
        response = _json_response(self._rule_sets[name].status_report())
        if request.method == "DELETE":
            self.remove_rules(name)
        return response


def _json_response(body: object) -> http.Response:
    return http.Response(200, msgspec.json.format(msgspec.json.encode(body), indent=2) + b"\n")
