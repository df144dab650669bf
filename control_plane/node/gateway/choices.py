"""Renders the rules that choose among a path's backends by method, header, query and regular expression."""

from collections.abc import Iterable, Iterator

from control_plane.lib.gateway import match_cost, normalization, route_cost
from control_plane.lib.gateway.model import Choice, Condition, Frontend, content_hash

#: A line of HAProxy's configuration has at most 64 words.
_ACLS_PER_LINE = 5
#: Set only if the path has another spelling. No character in it is one that ``.`` or ``\\S`` would not match.
_DECODED_PATH = "var(txn.decoded)"
_DECODE = f"http-request set-var(txn.decoded) var(txn.plain),regsub([^!-~],_,g) if {normalization.HAS_KEY}"
_HAS_OTHER_TARGET = "{ var(txn.other_target) -m found }"


def target_name(choices: tuple[Choice, ...]) -> str:
    """Returns the only target, or a placeholder name if conditions have to choose one."""
    if len(choices) == 1 and not choices[0].conditions:
        return choices[0].target
    return f"choice-{content_hash(choices)}"


class ChoiceRules:
    """A frontend's rules that replace the placeholders in ``txn.backend``, and their pattern files."""

    def __init__(self, frontend: Frontend) -> None:
        self.files: dict[str, list[str]] = {}
        lists = {target_name(path.choices): path.choices for vhost in frontend.places for path in vhost.paths}
        self._step = 0
        self.lines = [
            rule
            for name, choices in sorted(lists.items())
            if name.startswith("choice-")
            for rule in self._list_rules(f"{{ var(txn.backend) -m str {name} }}", choices)
        ]
        if self.lines:
            is_same = "{ var(txn.other_target),strcmp(txn.backend) eq 0 }"
            self.lines = [
                _DECODE,
                *self.lines,
                "http-request unset-var(txn.backend) if { var(txn.backend) -m beg choice- }",
                f"http-request return status 403 if {_HAS_OTHER_TARGET} has_backend !{is_same}",
            ]

    def _list_rules(self, is_undecided: str, choices: tuple[Choice, ...]) -> Iterator[str]:
        conditions = [condition for choice in choices for condition in choice.conditions]
        length = route_cost.max_length(choices)
        refuse = f"http-request return status 400 if {is_undecided}"
        if length < 0:
            yield refuse
            return
        if length < match_cost.UNLIMITED:
            for subject in dict.fromkeys(filter(None, map(_scanned_subject, conditions))):
                yield f"{refuse} {{ {subject},length gt {length} }}"
        # Reaching the step limit counts as no match, which would give the request to another rule.
        for condition in dict.fromkeys(conditions):
            if condition.is_pattern and (
                estimate := match_cost.estimate(condition.value)
            ).can_reach_step_limit(length):
                line = match_cost.step_check(condition.value, estimate.step_limit(length))
                for sample in dict.fromkeys((_sample(condition), _sample(condition, _DECODED_PATH))):
                    yield f"{refuse} {{ {sample} -m found }} !{self._pattern_acl(sample, line)}"
        for choice in choices:
            acls = (self._condition_acl(condition, length, "path") for condition in choice.conditions)
            yield from self._rules(f"set-var(txn.backend) str({choice.target})", is_undecided, acls)
            if choice.tests_path:
                # An application may read /%61dmin as /admin, so that must not get a later choice's backend.
                acls = (self._condition_acl(item, length, _DECODED_PATH) for item in choice.conditions)
                applies = f"{is_undecided} {normalization.HAS_KEY} !{_HAS_OTHER_TARGET}"
                yield from self._rules(f"set-var(txn.other_target) str({choice.target})", applies, acls)

    def _rules(self, action: str, applies: str, conditions: Iterable[str]) -> Iterator[str]:
        """Named ACLs would be shorter, but HAProxy needs quadratic time to read many of them."""
        acls = list(conditions)
        while len(acls) > _ACLS_PER_LINE:
            self._step += 1
            first_acls = " ".join(acls[:_ACLS_PER_LINE])
            yield f"http-request set-var(txn.passed) int({self._step}) if {applies} {first_acls}"
            acls[:_ACLS_PER_LINE] = [f"{{ var(txn.passed) -m int {self._step} }}"]
        yield " ".join((f"http-request {action} if", applies, *acls))

    def _condition_acl(self, condition: Condition, length: int, path: str) -> str:
        """User input is compared in hexadecimal or read from a file, never inlined."""
        sample = _sample(condition, path)
        if condition.is_pattern:
            steps = match_cost.estimate(condition.value).step_limit(length)
            return self._pattern_acl(sample, match_cost.limited(condition.value.removeprefix("^"), steps))
        value = condition.value.encode()
        if condition.kind == "end":
            return f"{{ {sample},hex -m end {value.hex().upper()} }}"
        return f"{{ {sample},bytes(0,{len(value) + 1}),hex -m str {value.hex().upper()} }}"

    def _pattern_acl(self, sample: str, line: str) -> str:
        name = f"pattern-{content_hash(line)}"
        self.files[name] = [line]
        return f"{{ {sample} -m reg -f {name} }}"


def _sample(condition: Condition, path: str = "path") -> str:
    """A pattern sees only the first of repeated headers, because each would cost as much again."""
    return {
        "method": "method",
        "path": path,
        "end": path,
        "header": f"req.fhdr({condition.name}{',1' if condition.is_pattern else ''})",
        "query": f"url_param({condition.name}),url_dec(1)",
    }[condition.kind]


def _scanned_subject(condition: Condition) -> str:
    """Returns the sample whose length decides what the condition costs, if there is one."""
    if condition.kind == "query":
        return "query"
    return _sample(condition) if condition.is_pattern or condition.kind == "end" else ""
