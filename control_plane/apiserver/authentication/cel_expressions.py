"""CEL expressions for JWT claim mappings, claim validation and user validation.

Source: k8s.io/apiserver/pkg/authentication/cel, plugin/pkg/authenticator/token/oidc/oidc.go.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

from control_plane.apiserver.request import UserInfo
from control_plane.lib.cel import errors, parser, syntax, types, values
from control_plane.lib.cel.environment import Environment
from control_plane.lib.cel.program import Program

_LIST_TYPE_ERROR = "expression must return a string or a list of strings"


def compile_claims_expression(text: str, *, boolean: bool = False) -> Program:
    """Compiles an expression over ``claims``. Validation rules set ``boolean``.

    Raises: CompileError.
    """
    return _claims_environment().compile(text, result=types.BOOL if boolean else None)


def compile_user_expression(text: str) -> Program:
    """Compiles a user validation rule.

    Raises: CompileError.
    """
    return _user_environment().compile(text, result=types.BOOL)


@cache
def _claims_environment() -> Environment:
    return Environment.kubernetes_base_environment().extend({"claims": types.map_of(types.STRING, types.DYN)})


@cache
def _user_environment() -> Environment:
    string_list = types.list_of(types.STRING)
    fields = {
        "username": types.STRING,
        "uid": types.STRING,
        "groups": string_list,
        "extra": types.map_of(types.STRING, string_list),
    }
    return Environment.kubernetes_base_environment().extend(
        {"user": types.object_type("kubernetes.UserInfo", fields)}
    )


class Expression:
    """A compiled expression, with its source text for error messages."""

    def __init__(self, text: str, program: Program, description: str) -> None:
        self.text = text
        self._program = program
        self._description = description

    def evaluate(self, **bindings: Any) -> Any:
        """Evaluates the expression to a JSON value.

        Raises: ValueError.
        """
        try:
            return values.to_json(self._program.evaluate(bindings))
        except (errors.EvaluationError, errors.BudgetExceeded) as error:
            raise ValueError(f"oidc: error evaluating {self._description}: {error}") from error

    def evaluate_string(self, claims: Mapping[str, Any]) -> str:
        """Evaluates the expression to a string.

        Raises: ValueError.
        """
        result = self.evaluate(claims=claims)
        if not isinstance(result, str):
            claim_name = self._description.removesuffix(" claim expression")
            raise ValueError(
                f"oidc: error evaluating {self._description}: "
                f"{claim_name} claim expression must return a string"
            )
        return result

    def evaluate_string_list(self, claims: Mapping[str, Any]) -> tuple[str, ...]:
        """Evaluates the expression to a list of strings. Null and empty results give no values.

        Raises: ValueError.
        """
        result = self.evaluate(claims=claims)
        if result is None or result == "":
            return ()
        if isinstance(result, str):
            return (result,)
        if not isinstance(result, list) or not all(isinstance(item, str) for item in result):
            raise ValueError(f"oidc: error evaluating {self._description}: {_LIST_TYPE_ERROR}")
        return tuple(item for item in result if item)


class Rule:
    """A validation rule and the configured message for its failure."""

    def __init__(self, expression: Expression, message: str) -> None:
        self._expression = expression
        self._message = message

    def check(self, description: str, **bindings: Any) -> None:
        """Checks that the rule evaluates to true.

        Raises: ValueError.
        """
        if self._expression.evaluate(**bindings) is not True:
            raise ValueError(
                f"oidc: error evaluating {description}: validation expression '{self._expression.text}' "
                f"failed: {self._message}"
            )


def user_cel_variable(user: UserInfo) -> dict[str, Any]:
    """Returns the ``user`` variable, including its empty fields."""
    return {
        "username": user.name,
        "uid": user.uid,
        "groups": list(user.groups),
        "extra": {key: list(extra_values) for key, extra_values in user.extra.items()},
    }


def references_claim(text: str, claim: str) -> bool:
    """Whether an expression parses and reads ``claims.<claim>``."""
    try:
        root = parser.parse(text)
    except errors.CompileError:
        return False
    pending_nodes = [root]
    while pending_nodes:
        node = pending_nodes.pop()
        if isinstance(node, syntax.Select) and node.field == claim and _is_claims_identifier(node.operand):
            return True
        if isinstance(node, syntax.Call) and node.function == "_?._" and len(node.args) == 2:
            operand, name = node.args
            if _is_claims_identifier(operand) and isinstance(name, syntax.Literal) and name.value == claim:
                return True
        pending_nodes.extend(syntax.children(node))
    return False


def _is_claims_identifier(node: syntax.Node) -> bool:
    return isinstance(node, syntax.Ident) and node.name == "claims"
