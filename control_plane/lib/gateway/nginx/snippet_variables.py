"""Resolves the variables that a snippet defines with ``set``, when it is compiled; pure.

Each ``if`` that assigns one splits the requests into cases, in each of which all values are known. A
directive that depends on a variable is repeated for each case, under that case's conditions.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.nginx import snippet_conditions, variables
from control_plane.lib.gateway.nginx.snippet_conditions import Condition
from control_plane.lib.gateway.nginx.snippet_syntax import Directive

_REFERENCE = re.compile(r"\$(\{\w+\}|[0-9]|\w+)", re.ASCII)
#: NGINX or ingress-nginx acts on these, so assigning them does more than store a value.
_RESERVED = re.compile(
    r"(proxy|pass|balancer|ssl|upstream|sent_http|global_rate|limit|auth_keepalive)_\w+|(tmp_)?cache_key"
    r"|location_path|auth_cookie|target|connection_upgrade|\w*_redirects?",
)
_TOO_COMPLEX = "set: the variables have too many combinations or too long values"


class _Case(NamedTuple):
    """Some of the requests. ``headers`` wait for the final values, which NGINX uses for them."""

    conditions: tuple[Condition, ...]
    values: Mapping[str, str]
    headers: tuple[Directive, ...] = ()


def assigned_names(directives: Sequence[Directive]) -> frozenset[str]:
    """Return the variables that are set at the top level or in an ``if``."""
    children = (child for item in directives if item.name == "if" for child in item.block or ())
    return frozenset(
        item.arguments[0].removeprefix("$").lower()
        for item in (*directives, *children)
        if item.name == "set" and item.arguments
    )


def sets_after_rewrite(directives: Sequence[Directive]) -> bool:
    """Return whether a ``set`` follows a ``rewrite`` that makes NGINX skip it for some requests."""
    may_have_stopped = False
    for item in directives:
        for child in (item.block or ()) if item.name == "if" else (item,):
            if child.name == "set" and may_have_stopped:
                return True
            may_have_stopped |= child.name == "rewrite" and child.arguments[2:] in (("break",), ("last",))
    return False


def resolve(directives: Sequence[Directive]) -> list[tuple[Directive, tuple[Condition, ...]]]:
    """Return the directives without variables, each with its conditions. Raises: ValueError."""
    return _Resolver(assigned_names(directives)).resolve(directives)


class _Resolver:
    def __init__(self, names: frozenset[str]) -> None:
        for name in names:
            if not re.fullmatch(r"[a-z_]\w*", name, re.ASCII) or _RESERVED.fullmatch(name) or _is_known(name):
                raise ValueError(f"set: the variable ${name[:50]} cannot be changed")
        self._names = names
        self._resolved: list[tuple[Directive, tuple[Condition, ...]]] = []
        self._remaining_bytes = 4 * limits.SNIPPET_BYTES
        self._remaining_words = limits.SNIPPET_CASE_WORDS

    def resolve(self, directives: Sequence[Directive]) -> list[tuple[Directive, tuple[Condition, ...]]]:
        cases = [_Case((), dict.fromkeys(self._names, ""))]
        for directive in directives:
            if not self._uses_variables(directive):
                self._resolved.append((directive, ()))
            elif directive.name == "if" and directive.block is not None:
                cases = [branch for case in cases for branch in self._branch(directive, case)]
            else:
                cases = [self._run(directive, case) for case in cases]
            if len(cases) > limits.SNIPPET_CASES:
                raise ValueError(_TOO_COMPLEX)
        for case in cases:
            for header in case.headers:
                self._emit(header, case)
        return self._resolved

    def _uses_variables(self, directive: Directive) -> bool:
        pending = [directive] if self._names else []
        while pending:
            item = pending.pop()
            if self._names.intersection(variables.variable_names(" ".join(item.arguments).lower())):
                return True
            pending += item.block or ()
        return False

    def _branch(self, directive: Directive, case: _Case) -> Iterator[_Case]:
        test = self._test(directive.arguments, case)
        if isinstance(test, bool):
            yield self._run_block(directive, case) if test else case
            return
        opposite = msgspec.structs.replace(test, is_negated=not test.is_negated)
        if opposite in case.conditions:
            yield case
            return
        # The test comes last, because capture groups refer to the last condition.
        conditions = (*(other for other in case.conditions if other != test), test)
        taken = self._run_block(directive, case._replace(conditions=conditions))
        if test in case.conditions or (taken.values, taken.headers) == (case.values, case.headers):
            yield taken._replace(conditions=case.conditions)
        else:
            yield from (taken, case._replace(conditions=(*case.conditions, opposite)))

    def _test(self, arguments: Sequence[str], case: _Case) -> Condition | bool:
        subject, *comparison = snippet_conditions.if_words(arguments) or [""]
        value = case.values.get(subject[1:].lower()) if subject.startswith("$") else None
        comparison[1:] = [self._substitute(word, case) for word in comparison[1:]]
        if value is None or _REFERENCE.fullmatch(value):
            self._charge(comparison)
            name = subject if value is None else f"${value[1:].strip('{}')}"
            return snippet_conditions.parse_if(("(", name, *comparison, ")"))
        match comparison:
            case [] if "$" not in value:
                return value not in ("", "0")
            case ["=" | "!=" as operator, constant] if "$" not in value + constant:
                return (value == constant) is (operator == "=")
        raise ValueError(f"if: {subject[:50]} can only be compared with = or != and a constant")

    def _run_block(self, directive: Directive, case: _Case) -> _Case:
        for child in directive.block or ():
            case = self._run(child, case)
        return case

    def _run(self, directive: Directive, case: _Case) -> _Case:
        match directive:
            case Directive("set", [name, value], None) if name.startswith("$"):
                if variables.capture_groups(value):
                    raise ValueError("set: capture groups are not supported")
                return case._replace(
                    values={**case.values, name[1:].lower(): self._substitute(value, case, is_value=True)}
                )
            case Directive(name, _, None) if "_header" in name or name == "expires":
                return case._replace(headers=(*case.headers, directive))
        self._emit(directive, case)
        return case

    def _charge(self, words: Sequence[str]) -> None:
        """Count text that is repeated for each case, so that cases cannot multiply a snippet's size."""
        self._remaining_words -= len(words)
        self._remaining_bytes -= sum(map(len, words))
        if self._remaining_words < 0 or self._remaining_bytes < 0:
            raise ValueError(_TOO_COMPLEX)

    def _emit(self, directive: Directive, case: _Case) -> None:
        pending = [directive]
        while pending:
            item = pending.pop()
            self._charge((item.name, *item.arguments))
            pending += item.block or ()
        arguments = tuple(self._substitute(argument, case) for argument in directive.arguments)
        self._resolved.append((directive._replace(arguments=arguments), case.conditions))
        is_too_large = len(self._resolved) > 2 * limits.SNIPPET_DIRECTIVES
        if is_too_large or len(case.conditions) > limits.SNIPPET_CASE_CONDITIONS:
            raise ValueError(_TOO_COMPLEX)
        if directive.block is not None and self._uses_variables(directive):
            raise ValueError(f"{directive.name[:40]}: variables from `set` are not supported in this block")

    def _substitute(self, template: str, case: _Case, *, is_value: bool = False) -> str:
        def value_of(match: re.Match[str]) -> str:
            name = match[1].strip("{}")
            # With braces, a variable cannot merge with the text that comes to follow it.
            value = case.values.get(name.lower(), f"${{{name}}}")
            self._remaining_bytes -= len(value)
            if self._remaining_bytes < 0:
                raise ValueError(_TOO_COMPLEX)
            return value

        uses_variables = self._names.intersection(variables.variable_names(template.lower()))
        return _REFERENCE.sub(value_of, template) if uses_variables or is_value else template


def _is_known(name: str) -> bool:
    try:
        variables.haproxy_sample(name)
    except ValueError:
        return False
    return True
