"""Declares the scripted cases. Each file in ``cases/`` has one ``SUITE``, and its recording beside it.

    SUITE = Suite("serviceaccount")

    @SUITE.case
    async def deleted_default_account_is_recreated(case):
        await case.wait_for("ServiceAccount", "default")
        await case.delete("ServiceAccount", "default")
        await case.settle()
        case.note("accounts", await case.names("ServiceAccount"))

``case.py`` has everything that a case can do.
"""

import functools
import importlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

DIRECTORY = Path(__file__).with_name("cases")
type Function = Callable[..., Awaitable[None]]


@dataclass(frozen=True)
class Script:
    function: Function
    #: Whether it waits for a long timer, which keeps it out of tier 2.
    slow: bool = False


@dataclass
class Suite:
    """The cases that run at once on one controller manager.

    Flags are named without dashes. In their values, ``{ca}``, ``{ca_key}`` and ``{service_account_key}``
    stand for the cluster's files. The garbage collector always runs.
    """

    #: As in ``--controllers``.
    controllers: str
    flags: Mapping[str, str] = field(default_factory=dict)
    upstream_flags: Mapping[str, str] = field(default_factory=dict)
    server_flags: Mapping[str, str | None] = field(default_factory=dict)
    #: If set, upstream's controllers run on upstream's API server, with these additional flags.
    upstream_server_flags: Mapping[str, str | None] | None = None
    #: Is called like a case before the controllers start, to create what all cases share.
    setup: Function | None = None
    scripts: dict[str, Script] = field(default_factory=dict)

    def case(self, function: Function | None = None, **options: Any) -> Any:
        """A decorator that adds a case. It takes the options of ``Script``."""
        if function is None:
            return functools.partial(self.case, **options)
        self._add(function.__name__, Script(function, **options))
        return function

    def table(self, rows: Mapping[str, Any], **options: Any) -> Callable[[Function], Function]:
        """A decorator that adds a case for each row, which the function gets as its second argument."""

        def add_rows(function: Function) -> Function:
            for name, row in rows.items():
                script = Script(lambda case, row=row: function(case, row), **options)
                self._add(f"{function.__name__}[{name}]", script)
            return function

        return add_rows

    def _add(self, name: str, script: Script) -> None:
        assert name not in self.scripts, f"Two cases are named {name}."
        self.scripts[name] = script


def suite_names() -> list[str]:
    """A file whose name starts with an underscore is a helper module."""
    return sorted(path.stem for path in DIRECTORY.glob("[a-z]*.py"))


def load_suite(name: str) -> Suite:
    return importlib.import_module(f"tests.parity.controller_cases.cases.{name}").SUITE
