"""When a crash loop ends the wait for an add-on."""

import pytest

from kubeforge import waiting
from kubeforge.addons import crashes


def crash(restarts: int, *, is_running: bool = False) -> crashes.Crash:
    return crashes.Crash(
        namespace="a", pod="web", container="c", restarts=restarts, is_running=is_running, is_previous=True
    )


@pytest.mark.parametrize(
    ("timeline", "end"),
    [
        pytest.param({1: [crash(1)], 12: [crash(2)], 33: [crash(3)], 75: [crash(4)]}, 33, id="alone"),
        pytest.param({1: [crash(1)], 33: [crash(3, is_running=True)]}, None, id="running-again"),
        pytest.param({1: [crash(9)], 99: [crash(9)], 200: [crash(10)]}, 200, id="from-before-the-change"),
        pytest.param(
            {1: [crash(1), None], 75: [crash(4), None], 90: [crash(4)], 149: [crash(4)]},
            None,
            id="until-its-database-was-ready",
        ),
        pytest.param(
            {1: [crash(1), None], 75: [crash(4), None], 155: [crash(5), None]}, 155, id="with-others"
        ),
    ],
)
def test_crash_loop_is_final_only_if_nothing_else_explains_it(monkeypatch, timeline, end) -> None:
    monkeypatch.setattr(waiting, "now", lambda: 0)
    detector, ended = crashes.Detector(300), None
    for second, found in timeline.items():
        monkeypatch.setattr(waiting, "now", lambda second=second: second)
        ended = ended or (second if detector.final_crash(found) else None)
    assert ended == end
