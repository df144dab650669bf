"""When a source of the dashboard's data counts as current."""

from control_plane.api import errors as api_errors
from kubeforge import errors
from kubeforge.dashboard import sources


def source(name: str = "pods", read_at: float = 0.0) -> sources.Source:
    return sources.Source(name, name, max_age=20, started_at=100, read_at=read_at)


def test_source_that_stays_silent_goes_out_of_date_from_its_last_reading() -> None:
    assert source(read_at=110).gap(130) is None
    gap = source(read_at=110).gap(131)
    assert (gap.state, gap.since, gap.reason) == ("stale", 110, "There has been no response.")
    assert [source().gap(now).state for now in (120, 121)] == ["loading", "unavailable"]


def test_failed_reading_is_kept_until_one_succeeds() -> None:
    machines = source("machines")
    with machines.reading():
        raise errors.StateError("no state", hint="run: kubeforge up")
    assert machines.gap(101).reason == "no state (run: kubeforge up)"
    with machines.reading():
        pass
    assert machines.gap(machines.read_at) is None


def test_failing_api_outdates_the_watches_that_still_respond() -> None:
    api = source("api", read_at=105)
    api.error = api_errors.StatusError(500, "", "[-]etcd failed: reason withheld")
    (gap,) = sources.merge(source(name, read_at=120).gap(121, api) for name in ("nodes", "pods"))
    assert (gap.sources, gap.state, gap.since) == (("nodes", "pods"), "stale", 105)
    assert gap.reason.endswith("these health checks fail: etcd")
