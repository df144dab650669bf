"""The parts that all parity tests share."""

from __future__ import annotations

import pytest

from tests.parity import differences, outcomes
from tests.support import releases


def test_docs_list_exactly_the_accepted_upstream_differences():
    hint = "Run: python -m tests.parity.differences"
    assert differences.PAGE.read_text() == differences.expected_page(), hint


def test_accepted_upstream_differences_have_unique_names():
    names = [difference.name for difference in differences.accepted_differences()]
    assert len(names) == len(set(names))


def test_parity_outcomes_are_recorded_only_when_requested(tmp_path, monkeypatch):
    path = tmp_path / "upstream.json"
    monkeypatch.setattr(releases, "upstream_version", lambda: "1.34.3")
    monkeypatch.delenv("PARITY_RECORD", raising=False)
    outcomes.write_recording(path, {"a": 1})
    assert not path.exists()
    monkeypatch.setenv("PARITY_RECORD", "1")
    outcomes.write_recording(path, {"b": {"calls": ("x", "y")}, "a": 1})
    assert outcomes.read_recording(path) == {"a": 1, "b": {"calls": ["x", "y"]}}


@pytest.mark.parametrize(
    ("actual", "explanation", "message"),
    [
        pytest.param({"a": {"code": 200}}, None, ".code: upstream 403, ours 200", id="different"),
        pytest.param({"a": {"code": 200}}, "unlisted", "unlisted is not in", id="unlisted-difference"),
        pytest.param({"b": {"code": 403}}, None, "no outcome for", id="not-recorded"),
        pytest.param({}, None, "No scenario ran", id="empty"),
    ],
)
def test_parity_comparison_fails_on_unaccepted_difference(actual, explanation, message):
    with pytest.raises(AssertionError, match=message):
        outcomes.assert_same({"a": {"code": 403}}, actual, lambda *_: explanation)
