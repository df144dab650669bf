"""The restart delay of a crashing container doubles up to a maximum, and resets."""

import pytest

from control_plane.node.kubelet.crash_loop_backoff import CrashLoopBackOff
from control_plane.node.kubelet.cri.state import ContainerStatus, State


def exited(at: float, spec_hash: str = "a") -> ContainerStatus:
    return ContainerStatus(
        id="c", name="app", sandbox_id="s", state=State.EXITED, finished_at=int(at * 1e9), hash=spec_hash
    )


def test_the_delay_doubles_up_to_the_maximum() -> None:
    backoff, now = CrashLoopBackOff(30), 0
    assert backoff.check("pod", exited(now), now) is None
    for delay in (10, 20, 30, 30):
        assert backoff.check("pod", exited(now), now + 1) == (delay, delay - 1)
        assert backoff.check("pod", exited(now), now + delay) is None
        now += delay


@pytest.mark.parametrize(("at", "spec_hash"), [(601, "a"), (1, "b")], ids=["ran-long", "spec-changed"])
def test_the_delay_resets(at: int, spec_hash: str) -> None:
    backoff = CrashLoopBackOff(30)
    backoff.check("pod", exited(0), 0)
    assert backoff.check("pod", exited(at, spec_hash), at) is None


@pytest.mark.parametrize("ran", [0, 599])
def test_a_short_maximum_limits_the_first_delay_but_not_the_reset_period(ran: int) -> None:
    backoff = CrashLoopBackOff(2)
    backoff.check("pod", exited(0), 0)
    assert backoff.check("pod", exited(ran), ran) == (2, 2)
