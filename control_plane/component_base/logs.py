"""Logging in klog's text format (``I1121 10:34:05.123456   1234 file.py:12] message``) or as JSON lines.

Verbosity follows upstream: ``--v=2`` is the usual level, ``v(level)`` guards costlier messages.
Source: k8s.io/klog/v2, k8s.io/component-base/logs.
"""

import fnmatch
import logging
import os
import sys
import time
from collections.abc import Mapping

import msgspec

from control_plane.component_base.flags import Values

log = logging.getLogger(__name__)

_SEVERITY_LETTERS = {
    logging.DEBUG: "I",
    logging.INFO: "I",
    logging.WARNING: "W",
    logging.ERROR: "E",
    logging.CRITICAL: "F",
}
#: The lowest verbosity at which DEBUG messages are logged.
_DEBUG_VERBOSITY = 4
_verbosity = 0


def _format_message(record: logging.LogRecord) -> str:
    """Formats the message. An error without a text, such as most timeouts, is shown by its type."""
    if isinstance(record.args, tuple):
        record.args = tuple(
            type(argument).__name__ if isinstance(argument, BaseException) and not str(argument) else argument
            for argument in record.args
        )
    return record.getMessage()


class KlogFormatter(logging.Formatter):
    """Formats records with klog's text header."""

    def format(self, record: logging.LogRecord) -> str:
        local_time = time.localtime(record.created)
        log_prefix = (
            f"{_SEVERITY_LETTERS.get(record.levelno, 'I')}{local_time.tm_mon:02}{local_time.tm_mday:02} "
            f"{local_time.tm_hour:02}:{local_time.tm_min:02}:{local_time.tm_sec:02}"
            f".{int(record.msecs * 1000):06} "
            f"{os.getpid():>7} {record.filename}:{record.lineno}] "
        )
        text = log_prefix + _format_message(record)
        if record.exc_info:
            text += "\n" + self.formatException(record.exc_info)
        return text


class JsonFormatter(logging.Formatter):
    """Formats each record as one line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        message = _format_message(record)
        entry: dict[str, object] = {
            "ts": record.created * 1000,
            "caller": f"{record.filename}:{record.lineno}",
            "msg": message,
            "v": 0,
        }
        if record.levelno >= logging.ERROR:
            entry["err"] = self.formatException(record.exc_info) if record.exc_info else message
        return msgspec.json.encode(entry).decode()


class _VModuleFilter(logging.Filter):
    """Implements ``--vmodule``, which sets the verbosity for files that match a pattern."""

    def __init__(self, levels: Mapping[str, int]) -> None:
        super().__init__()
        self._verbosity_by_pattern = levels

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno > logging.DEBUG:
            return True
        name = record.filename.removesuffix(".py")
        levels = (
            level
            for pattern, level in self._verbosity_by_pattern.items()
            if fnmatch.fnmatchcase(name, pattern)
        )
        return next(levels, _verbosity) >= _DEBUG_VERBOSITY


def start(values: Values) -> None:
    """Configures logging from the flags, and logs each flag that has no effect."""
    levels = {pattern: int(level) for pattern, level in values.get_string_map("vmodule").items()}
    configure(values.get_int("v"), values.get_string("logging-format"), levels)
    for warning in values.warnings:
        log.info(warning)


def configure(verbosity: int, log_format: str = "text", modules: Mapping[str, int] | None = None) -> None:
    """Sets up the root logger on standard error, where the journal reads it."""
    global _verbosity
    _verbosity = verbosity
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonFormatter() if log_format == "json" else KlogFormatter())
    if modules:
        handler.addFilter(_VModuleFilter(modules))
        verbosity = max(verbosity, *modules.values())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.DEBUG if verbosity >= _DEBUG_VERBOSITY else logging.INFO)
    logging.getLogger("asyncio").setLevel(logging.WARNING)


def set_verbosity(verbosity: int) -> None:
    """Changes the level while the process runs."""
    global _verbosity
    _verbosity = verbosity
    logging.getLogger().setLevel(logging.DEBUG if verbosity >= _DEBUG_VERBOSITY else logging.INFO)


def is_verbosity_enabled(level: int) -> bool:
    """True when messages of that verbosity are wanted."""
    return _verbosity >= level
