"""Parses Go-style flags, so that upstream's unit files, runbooks and checkers work unchanged.

A component declares a table of ``Flag`` that includes all of upstream's. Each is supported, accepted without
effect, or restricted to certain values. ``FlagSet.parse`` returns typed ``Values``.

Source: k8s.io/component-base/cli/flag, github.com/spf13/pflag.
"""

import contextlib
import socket
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal

import msgspec

from control_plane.api import suggestions
from control_plane.component_base.feature_gates import Gates
from control_plane.lib.duration import format_duration, parse_duration

type FlagType = Literal["string", "bool", "int", "float", "duration", "strings", "map", "pairs"]


class UsageError(Exception):
    """A bad command line or an unreadable file: one clear line, exit code 1."""


class Flag(msgspec.Struct, frozen=True):
    """The declaration of a flag.

    ``strings`` can be repeated or comma-separated, ``map`` is ``a=1,b=2``, and durations become seconds.
    ``pairs`` can be repeated but is not split, because its values contain commas.

    ``only`` restricts the supported values, and ``why`` gives the reason. A flag with ``why`` but no ``only``
    has no effect. ``group`` is its heading in the help.
    """

    name: str
    type: FlagType = "string"
    default: Any = None
    help: str = ""
    short: str = ""
    only: tuple[Any, ...] = ()
    why: str = ""
    group: str = ""

    @property
    def default_value(self) -> Any:
        """The default value."""
        return _ZERO[self.type] if self.default is None else self.default


def mark_no_effect(reason: str, *flags: Flag) -> tuple[Flag, ...]:
    """Marks flags as accepted but without effect."""
    return tuple(msgspec.structs.replace(flag, why=reason) for flag in flags)


def restrict_to_default(reason: str, *flags: Flag) -> tuple[Flag, ...]:
    """Restricts flags to their defaults, because ignoring another value would be misleading."""
    return tuple(msgspec.structs.replace(flag, why=reason, only=(flag.default_value,)) for flag in flags)


def with_help_heading(title: str, *flags: Flag) -> tuple[Flag, ...]:
    """Flags below one heading of upstream's help."""
    return tuple(msgspec.structs.replace(flag, group=title) for flag in flags)


_ZERO: dict[str, Any] = {
    "string": "",
    "bool": False,
    "int": 0,
    "float": 0.0,
    "duration": 0.0,
    "strings": (),
    "map": {},
    "pairs": (),
}
_UNCHECKED_FILE_FLAGS = ("lock-file", "machine-id-file", "boot-id-file")
"""Flags that end in ``-file`` and whose files need not exist."""
_TRUE = {"1", "t", "T", "true", "TRUE", "True"}
_FALSE = {"0", "f", "F", "false", "FALSE", "False"}


class Values:
    """Parsed flag values.

    ``explicitly_set`` names the flags on the command line, which override a configuration file. ``warnings``
    describes those that have no effect.
    """

    def __init__(
        self,
        values: Mapping[str, Any],
        explicitly_set: frozenset[str],
        types: Mapping[str, FlagType],
        warnings: tuple[str, ...] = (),
    ) -> None:
        self._values = dict(values)
        self._flag_types = types
        self.explicitly_set = explicitly_set
        self.warnings = warnings

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def __getitem__(self, name: str) -> Any:
        return self._values[name]

    def get_string(self, name: str) -> str:
        return str(self._values[name])

    def get_bool(self, name: str) -> bool:
        return bool(self._values[name])

    def get_int(self, name: str) -> int:
        return int(self._values[name])

    def get_float(self, name: str) -> float:
        return float(self._values[name])

    def get_duration_seconds(self, name: str) -> float:
        return float(self._values[name])

    def get_string_list(self, name: str) -> tuple[str, ...]:
        return tuple(self._values[name])

    def get_string_map(self, name: str) -> dict[str, str]:
        return dict(self._values[name])

    def node_name(self, configured: str = "") -> str:
        """Returns the node name: ``--hostname-override``, else ``configured``, else the hostname.

        Source: k8s.io/component-helpers/node/util/hostname.go.
        """
        return (self.get_string("hostname-override") or configured or socket.gethostname()).strip().lower()

    def config_value(self, name: str) -> Any:
        """Returns a value in configuration file form, with durations as Go strings."""
        value = self._values[name]
        return format_duration(value) if self._flag_types[name] == "duration" else value

    def formatted_values(self) -> dict[str, str]:
        """All flags with their values as Go's flags print them."""
        return {name: _format_value(self._flag_types[name], value) for name, value in self._values.items()}


def _format_value(flag_type: FlagType, value: Any) -> str:
    match flag_type:
        case "bool":
            return str(value).lower()
        case "duration":
            return format_duration(value)
        case "strings" | "pairs":
            return f"[{','.join(value)}]"
        case "map":
            return ",".join(f"{key}={item}" for key, item in value.items())
    return str(value)


COMMON_FLAGS: tuple[Flag, ...] = (
    *with_help_heading(
        "Logs",
        Flag("v", "int", 0, "number for the log level verbosity", short="v"),
        Flag("vmodule", "map", {}, "pattern=level,...: log levels for the files whose names match"),
        Flag(
            "logging-format",
            "string",
            "text",
            "format of log lines",
            only=("text", "json"),
            why="text or json",
        ),
        *mark_no_effect(
            "log lines are written to standard error immediately",
            Flag("log-flush-frequency", "duration", 5.0),
            Flag("log-text-split-stream", "bool"),
            Flag("log-text-info-buffer-size", "string", "0"),
            Flag("log-json-split-stream", "bool"),
            Flag("log-json-info-buffer-size", "string", "0"),
        ),
    ),
    *with_help_heading(
        "Global",
        Flag("version", "bool", False, "print version information and quit"),
        Flag("validate-only", "bool", False, "validate the flags and the files that they name, then quit"),
        Flag("help", "bool", False, "print the flags and quit", short="h"),
    ),
)


class FlagSet:
    """The flags and feature gates of one component. ``command`` is its name in messages."""

    def __init__(self, command: str, flags: Iterable[Flag], gates: Gates | None = None) -> None:
        self.command = command
        self.feature_gates = gates or Gates()
        self.flags = {flag.name: flag for flag in (*flags, *COMMON_FLAGS)}
        self._names_by_shorthand = {flag.short: flag.name for flag in self.flags.values() if flag.short}

    def parse(self, arguments: Sequence[str]) -> Values:
        """Parses a command line. Raises: UsageError for an unknown flag or an invalid value."""
        values = {name: flag.default_value for name, flag in self.flags.items()}
        explicitly_set: set[str] = set()
        remaining_args = list(arguments)
        while remaining_args:
            argument = remaining_args.pop(0)
            if argument == "--":
                if remaining_args:
                    raise UsageError(f"{self.command}: unexpected argument {remaining_args[0]!r}")
                break
            if not argument.startswith("-") or argument == "-":
                raise UsageError(f"{self.command}: unexpected argument {argument!r}: only flags are accepted")
            name, equals, value = argument.lstrip("-").partition("=")
            name = self._resolve_flag_name(name, argument)
            flag = self.flags[name]
            if not equals:
                if flag.type == "bool":
                    value = "true"
                elif remaining_args:
                    value = remaining_args.pop(0)
                else:
                    raise UsageError(f"{self.command}: flag needs an argument: --{name}")
            converted_value = self._parse_value(flag, value)
            if name in explicitly_set and flag.type in ("strings", "pairs"):
                converted_value = (*values[name], *converted_value)
            elif name in explicitly_set and flag.type == "map":
                converted_value = {**values[name], **converted_value}
            values[name] = converted_value
            explicitly_set.add(name)
        warnings = [
            warning
            for name in self.flags
            if name in explicitly_set
            for warning in self._no_effect_warnings(name, values[name])
        ]
        types = {name: flag.type for name, flag in self.flags.items()}
        return Values(values, frozenset(explicitly_set), types, tuple(warnings))

    def _no_effect_warnings(self, name: str, value: Any) -> Iterator[str]:
        """Yields a note if a flag has no effect.

        Raises: UsageError for a value that is not supported.
        """
        flag = self.flags[name]
        if flag.only:
            if value not in flag.only:
                text = f"--{name}={_format_value(flag.type, value)} is not supported by KubeForge"
                raise UsageError(f"{self.command}: {text}: {flag.why}")
        elif flag.why and value != flag.default_value:
            yield f"--{name} has no effect: {flag.why}"
        if name == "vmodule" and not all(level.isdigit() for level in value.values()):
            raise UsageError(
                f"{self.command}: --{name}={_format_value(flag.type, value)}: a level is not a number"
            )
        if name == "feature-gates":
            try:
                yield from (
                    f"--{name}: {warning}" for warning in self.feature_gates.no_effect_warnings(value)
                )
            except ValueError as error:
                raise UsageError(f"{self.command}: --{name}: {error}") from error

    def _resolve_flag_name(self, name: str, argument: str) -> str:
        name = name.replace("_", "-")
        if not argument.startswith("--") and name in self._names_by_shorthand:
            return self._names_by_shorthand[name]
        if name in self.flags:
            return name
        suggestion = suggestions.closest_match(name, self.flags)
        hint = f" (did you mean --{suggestion}?)" if suggestion else ""
        raise UsageError(f"{self.command}: unknown flag: --{name}{hint}")

    def _parse_value(self, flag: Flag, value: str) -> Any:
        try:
            match flag.type:
                case "string":
                    return value
                case "bool":
                    if value not in _TRUE | _FALSE:
                        raise ValueError("not a boolean")
                    return value in _TRUE
                case "int":
                    return int(value, 0)
                case "float":
                    return float(value)
                case "duration":
                    return parse_duration(value)
                case "pairs":
                    return (value,) if value else ()
                case "strings":
                    return tuple(item for item in value.split(",") if item)
                case "map":
                    pairs = [pair.partition("=") for pair in value.split(",") if pair]
                    if any(not separator for _, separator, _ in pairs):
                        raise ValueError("expected key=value pairs")
                    return {key.strip(): item.strip() for key, _, item in pairs}
        except ValueError as error:
            raise UsageError(
                f'{self.command}: invalid argument "{value}" for "--{flag.name}" flag: {error}'
            ) from error

    def usage(self) -> str:
        lines = [f"Usage:\n  {self.command} [flags]"]
        for title in dict.fromkeys(flag.group for flag in self.flags.values()):
            lines.append(f"\n{title} flags:\n" if title else "\nFlags:\n")
            group_flags = (flag for flag in self.flags.values() if flag.group == title)
            lines += [
                self._format_flag_help(flag) for flag in sorted(group_flags, key=lambda flag: flag.name)
            ]
        return "\n".join(lines)

    @staticmethod
    def _format_flag_help(flag: Flag) -> str:
        short_option = f"-{flag.short}, " if flag.short and flag.short != flag.name else "    "
        type_text = "" if flag.type == "bool" else f" {flag.type}"
        text = flag.help
        if flag.why and not flag.help:
            text = f"not supported: {flag.why}" if flag.only else f"no effect: {flag.why}"
        elif flag.why and len(flag.only) == 1:
            text = f"{text} (no other value is accepted: {flag.why})"
        elif flag.why:
            text = f"{text}: {flag.why}"
        default_text = (
            ""
            if flag.default_value == _ZERO[flag.type]
            else f" (default {_format_value(flag.type, flag.default_value)})"
        )
        return f"  {short_option}--{flag.name}{type_text}\n                {text}{default_text}"

    def _validate(self, values: Values, validate: Callable[[Values], object] | None) -> None:
        """Validates the flags, starting with the files, some of which only the leader would read.

        Raises: UsageError.
        """
        for name in sorted(values.explicitly_set):
            if name.endswith("-file") and name not in _UNCHECKED_FILE_FLAGS and not self.flags[name].why:
                paths = (
                    values.get_string_list(name) if self.flags[name].type == "strings" else (values[name],)
                )
                for path in filter(None, paths):
                    read_file(path, name)
        try:
            if validate is not None:
                validate(values)
        except (OSError, ValueError) as error:
            raise UsageError(str(error)) from error

    def parse_or_exit(
        self, arguments: Sequence[str], version: str, validate: Callable[[Values], object] | None = None
    ) -> Values:
        """Parses an entry point's flags, or prints the help, version or error and exits.

        With ``--validate-only`` it calls ``validate`` and exits. That function raises UsageError if the
        component would not start, and must not disturb a running instance.
        """
        try:
            values = self.parse(arguments)
            if values.get_bool("validate-only"):
                self._validate(values, validate)
                print(f"{self.command}: the configuration is valid")
                raise SystemExit(0)
        except UsageError as error:
            print(f"Error: {error}", file=sys.stderr)
            raise SystemExit(1) from None
        if values.get_bool("help"):
            with contextlib.suppress(BrokenPipeError):
                print(self.usage(), flush=True)
            raise SystemExit(0)
        if values.get_bool("version"):
            print(f"Kubernetes {version}")
            raise SystemExit(0)
        return values


def read_file(path: str, flag: str) -> bytes:
    """The content of a file a flag names. Raises ``UsageError`` with path, flag and cause."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise UsageError(f"cannot read {path} (--{flag}): {error.strerror}") from error
