"""What both log formats make of a record."""

import logging

import pytest

from control_plane.component_base import logs


@pytest.mark.parametrize("formatter", [logs.KlogFormatter(), logs.JsonFormatter()], ids=["text", "json"])
@pytest.mark.parametrize(
    ("template", "error", "expected"),
    [
        ("%s", TimeoutError(), "TimeoutError"),
        ("%s", ConnectionResetError(), "ConnectionResetError"),
        ("%s", TimeoutError("after 5 s"), "after 5 s"),
        ("%r", TimeoutError("after 5 s"), "TimeoutError('after 5 s')"),
    ],
)
def test_log_line_names_the_type_of_an_error_without_a_message(formatter, template, error, expected):
    message = f"cannot list %d pods: {template}."
    record = logging.LogRecord("test", logging.INFO, "file.py", 1, message, (3, error), None)
    assert f"cannot list 3 pods: {expected}." in formatter.format(record)
