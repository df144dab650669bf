"""Flags, durations, configuration files and logs are strict about common mistakes."""

import logging
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.component_base import configfile, logs
from control_plane.component_base.flags import Flag, FlagSet, UsageError, read_file, restrict_to_default
from control_plane.lib.duration import format_duration, parse_duration

FLAGS = FlagSet(
    "kube-x",
    (
        Flag("name", "string", "none"),
        Flag("count", "int", 3, short="c"),
        Flag("on", "bool", False),
        Flag("wait", "duration", 5.0),
        Flag("list", "strings", ()),
        Flag("gates", "map", {}),
        *restrict_to_default("there are no clouds", Flag("cloud-provider")),
    ),
)


def test_flags_are_parsed_in_all_go_syntaxes() -> None:
    values = FLAGS.parse(["--name=a=b", "-c", "7", "--on", "--wait", "1m30s", "--list=a,b", "--list", "c"])
    assert values.get_string("name") == "a=b"
    assert values.get_int("count") == 7
    assert values.get_bool("on")
    assert values.get_duration_seconds("wait") == 90.0
    assert values.get_string_list("list") == ("a", "b", "c")
    assert values.explicitly_set == {"name", "count", "on", "wait", "list"}
    assert FLAGS.parse(["--on=false", "--gates=A=true,B=false"]).get_string_map("gates") == {
        "A": "true",
        "B": "false",
    }


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        pytest.param(["--nam=x"], "unknown flag: --nam (did you mean --name?)", id="near-miss"),
        pytest.param(
            ["--cloud-provider=x"],
            "--cloud-provider=x is not supported by KubeForge: there are no",
            id="known-but-unsupported",
        ),
        pytest.param(["--count=many"], 'invalid argument "many" for "--count"', id="no-number"),
        pytest.param(["--on=maybe"], "not a boolean", id="no-boolean"),
        pytest.param(["--name"], "flag needs an argument: --name", id="nothing-follows"),
        pytest.param(["serve"], "only flags are accepted", id="stray-word"),
        pytest.param(["--gates=A"], "expected key=value pairs", id="no-pair"),
    ],
)
def test_invalid_command_line_gives_one_line_error(arguments: list[str], message: str) -> None:
    with pytest.raises(UsageError) as caught:
        FLAGS.parse(arguments)
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)


def test_unreadable_file_error_names_its_flag(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"--root-ca-file\): No such file"):
        read_file(str(tmp_path / "missing"), "root-ca-file")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0", 0), ("1h2m3s", 3723), ("1.5h", 5400), ("100ms", 0.1), ("-2m", -120), ("1us", 1e-6), (".5s", 0.5)],
)
def test_go_durations_are_parsed(text: str, seconds: float) -> None:
    assert parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "5", "1x", "s", "1s2", "--1s", "1 s"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid duration"):
        parse_duration(text)


@given(st.integers(0, 10_000_000))
def test_durations_round_trip_through_format_and_parse(seconds: int) -> None:
    assert parse_duration(format_duration(seconds)) == seconds


class _Inner(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    min_size: int = 1


class _Config(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    bind_address: str = ""
    conntrack: _Inner = msgspec.field(default_factory=_Inner)


def _load(tmp_path: Path, text: str) -> _Config:
    path = tmp_path / "config.yaml"
    path.write_text(text)
    return configfile.load(str(path), _Config, api_version="x/v1", name="XConfiguration")


def test_a_configuration_file_is_decoded(tmp_path: Path) -> None:
    loaded = _load(tmp_path, "apiVersion: x/v1\nkind: XConfiguration\nconntrack: {minSize: 4}\n")
    assert loaded.conntrack.min_size == 4


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param("bindAdress: x", "did you mean 'bindAddress'", id="unknown-key"),
        pytest.param("conntrack: {minSiz: 1}", "conntrack.minSiz", id="unknown-inner-key"),
        pytest.param("bindAddress: 3", "Expected `str`", id="wrong-type"),
    ],
)
def test_configuration_file_errors_name_invalid_field(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        _load(tmp_path, f"apiVersion: x/v1\nkind: XConfiguration\n{text}\n")


@pytest.mark.parametrize("text", ["", "[1]", "apiVersion: y/v1\nkind: XConfiguration\n", "a: ["])
def test_configuration_file_of_wrong_kind_is_rejected(tmp_path: Path, text: str) -> None:
    with pytest.raises(UsageError):
        _load(tmp_path, text)


def test_log_lines_use_klog_format() -> None:
    record = logging.LogRecord("x", logging.WARNING, "/a/file.py", 12, "hello %s", ("you",), None)
    line = logs.KlogFormatter().format(record)
    assert line.startswith("W")
    assert line.endswith("file.py:12] hello you")
