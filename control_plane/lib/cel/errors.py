"""Compilation, evaluation and cost errors.

Source: cel-go common/error.go, k8s.io/apiserver/pkg/cel/errors.go.
"""

from collections.abc import Sequence
from typing import Literal

import msgspec


class Issue(msgspec.Struct, frozen=True):
    """An error at a source position. ``line`` counts from 1 (-1 if unknown) and ``column`` from 0."""

    message: str
    line: int
    column: int

    def render(self, source: str) -> str:
        """Formats the error with its source line and a caret."""
        if not source:  # There is no line to show.
            return f"ERROR: <input>:1:0: {self.message}"
        text = f"ERROR: <input>:{self.line}:{self.column + 1}: {self.message}"
        lines = source.split("\n")
        if not 1 <= self.line <= len(lines) or len(lines[self.line - 1]) > 16384:
            return text
        snippet = lines[self.line - 1].replace("\t", " ")
        padding = "".join("\uff0e" if ord(char) > 127 else "." for char in snippet[: max(self.column, 0)])
        char = snippet[self.column : self.column + 1] if self.column >= 0 else ""
        return f"{text}\n | {snippet}\n | {padding}" + ("\uff3e" if char and ord(char) > 127 else "^")


type Problem = Literal["syntax", "type", "result", "internal"]


class CompileError(Exception):
    """An expression does not compile. ``issues`` is empty if ``kind`` is "result" or "internal"."""

    def __init__(self, message: str, issues: Sequence[Issue] = (), kind: Problem = "type") -> None:
        super().__init__(message)
        self.issues = tuple(issues)
        self.error_category = kind

    @property
    def detail(self) -> str:
        """The message without its "compilation failed: " prefix."""
        return str(self).removeprefix("compilation failed: ")


def compile_error(source: str, issues: Sequence[Issue], kind: Problem) -> CompileError:
    sorted_issues = sorted(issues, key=lambda issue: (issue.line, issue.column))
    return CompileError(
        "compilation failed: " + "\n".join(i.render(source) for i in sorted_issues), sorted_issues, kind
    )


class EvaluationError(Exception):
    """A runtime error, which && and || absorb if the other operand decides the result."""


class CostLimitExceeded(EvaluationError):
    """One evaluation took more than the limit for one call."""

    def __init__(self) -> None:
        super().__init__("operation cancelled: actual cost limit exceeded")


class BudgetExceeded(Exception):
    """A budget that several evaluations share has run out."""

    def __init__(self) -> None:
        super().__init__(
            "validation failed due to running out of cost budget, no further validation rules will be run"
        )


def no_such_overload() -> EvaluationError:
    return EvaluationError("no such overload")
