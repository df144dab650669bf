"""CEL over the claims of a JWT, and over the user that was made of them.

Source: k8s.io/apiserver/pkg/authentication/cel, plugin/pkg/authenticator/token/oidc/oidc.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

from control_plane.apiserver.request import UserInfo
from control_plane.lib.cel import errors, parser, syntax, types, values
from control_plane.lib.cel.environment import Environment
from control_plane.lib.cel.program import Program

_LIST = "expression must return a string or a list of strings"


def compile_claims(text: str, *, boolean: bool = False) -> Program:
    """``boolean``: a validation rule. Raises: CompileError."""
    return _claims().compile(text, result=types.BOOL if boolean else None)


def compile_user(text: str) -> Program:
    """A validation rule. Raises: CompileError."""
    return _user().compile(text, result=types.BOOL)


@cache
def _claims() -> Environment:
    return Environment.kubernetes().extend({"claims": types.map_of(types.STRING, types.DYN)})


@cache
def _user() -> Environment:
    texts = types.list_of(types.STRING)
    fields = {
        "username": types.STRING,
        "uid": types.STRING,
        "groups": texts,
        "extra": types.map_of(types.STRING, texts),
    }
    return Environment.kubernetes().extend({"user": types.object_type("kubernetes.UserInfo", fields)})


class Expression:
    """A compiled expression with the text it is told by."""

    def __init__(self, text: str, program: Program, what: str) -> None:
        self.text = text
        self._program = program
        self._what = what

    def evaluate(self, **bindings: Any) -> Any:
        """JSON. Raises: ValueError."""
        try:
            return values.to_json(self._program.evaluate(bindings))
        except (errors.EvaluationError, errors.BudgetExceeded) as error:
            raise ValueError(f"oidc: error evaluating {self._what}: {error}") from error

    def text_of(self, claims: Mapping[str, Any]) -> str:
        """Raises: ValueError."""
        found = self.evaluate(claims=claims)
        if not isinstance(found, str):
            kind = self._what.removesuffix(" claim expression")
            raise ValueError(
                f"oidc: error evaluating {self._what}: {kind} claim expression must return a string"
            )
        return found

    def texts_of(self, claims: Mapping[str, Any]) -> tuple[str, ...]:
        """Nothing, "" and empty lists are no values at all. Raises: ValueError."""
        found = self.evaluate(claims=claims)
        if found is None or found == "":
            return ()
        if isinstance(found, str):
            return (found,)
        if not isinstance(found, list) or not all(isinstance(item, str) for item in found):
            raise ValueError(f"oidc: error evaluating {self._what}: {_LIST}")
        return tuple(item for item in found if item)


class Rule:
    """Must be true; ``message`` tells the administrator's reason."""

    def __init__(self, expression: Expression, message: str) -> None:
        self._expression = expression
        self._message = message

    def check(self, what: str, **bindings: Any) -> None:
        """Raises: ValueError."""
        if self._expression.evaluate(**bindings) is not True:
            raise ValueError(
                f"oidc: error evaluating {what}: validation expression '{self._expression.text}' failed: "
                f"{self._message}"
            )


def show_user(user: UserInfo) -> dict[str, Any]:
    """Every field, also the empty ones."""
    return {
        "username": user.name,
        "uid": user.uid,
        "groups": list(user.groups),
        "extra": {key: list(found) for key, found in user.extra.items()},
    }


def selects(text: str, claim: str) -> bool:
    """Whether an expression reads ``claims.<claim>``. What does not parse reads nothing."""
    try:
        root = parser.parse(text)
    except errors.CompileError:
        return False
    waiting = [root]
    while waiting:
        node = waiting.pop()
        if isinstance(node, syntax.Select) and node.field == claim and _is_claims(node.operand):
            return True
        if isinstance(node, syntax.Call) and node.function == "_?._" and len(node.args) == 2:
            operand, name = node.args
            if _is_claims(operand) and isinstance(name, syntax.Literal) and name.value == claim:
                return True
        waiting.extend(syntax.children(node))
    return False


def _is_claims(node: syntax.Node) -> bool:
    return isinstance(node, syntax.Ident) and node.name == "claims"
