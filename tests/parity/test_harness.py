"""The parts that all parity tests share."""

import pytest

from tests.parity import differences, outcomes, peer_coverage
from tests.support import releases


def test_docs_list_exactly_the_accepted_upstream_differences():
    hint = "Run: python -m tests.parity.differences"
    assert differences.PAGE.read_text() == differences.expected_page(), hint


def test_accepted_upstream_differences_have_unique_names():
    names = [difference.name for difference in differences.accepted_differences()]
    assert len(names) == len(set(names))


def test_parity_outcomes_are_recorded_only_when_requested(tmp_path, monkeypatch):
    path = tmp_path / "upstream.json"
    monkeypatch.setattr(releases, "peer_directory", lambda: tmp_path)
    monkeypatch.setattr(releases, "upstream_version", lambda directory: "1.37.3")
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


def test_peer_coverage_counts_each_block_once_and_leaves_out_fakes_and_metrics():
    blocks = {
        "job/job.go:1.1,2.1 3": (0, 7),
        "job/job.go:3.1,4.1 1": (0, 0),
        "utils.go:1.1,2.1 4": (0,),
        "job/metrics/metrics.go:1.1,2.1 9": (1,),
        "job/fake_clock.go:1.1,2.1 9": (1,),
    }
    profile = [
        f"k8s.io/kubernetes/pkg/controller/{block} {count}"
        for block, counts in blocks.items()
        for count in counts
    ]
    lines = peer_coverage.summarize(
        ["mode: atomic", *profile, "k8s.io/kubernetes/pkg/proxy/a.go:1.1,2.1 1 0"]
    )
    assert [line.split()[:4] for line in lines] == [
        ["pkg/controller", "38%", "of", "8"],
        [".", "0%", "of", "4"],
        ["job", "75%", "of", "4"],
    ]
