from __future__ import annotations

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.services.metrics_server.storage import Batch, Point, Storage, Usage

_POD = ObjectKey("default", "web")


def _batch(taken: float, cpu: float, *, started: float = 0.0, **more: Point) -> Batch:
    return Batch(Point(0.0, taken, cpu * 2, 200), {_POD: {"main": Point(started, taken, cpu, 100), **more}})


def _stored(*batches: Batch) -> Storage:
    storage = Storage(15.0)
    for batch in batches:
        storage.store({"node": batch})
    return storage


def test_cpu_is_the_rate_between_the_last_two_measurements() -> None:
    storage = _stored(_batch(1000, 1), _batch(1015, 4), _batch(1030, 10))
    assert storage.pod(_POD) == {"main": Usage(1030, 15, 0.4, 100)}
    assert storage.node("node") == Usage(1030, 15, 0.8, 200)


def test_nothing_is_told_after_one_measurement() -> None:
    storage = _stored(_batch(1000, 1))
    assert storage.pod(_POD) is None
    assert storage.node("node") is None
    assert not storage.ready


def test_a_pod_waits_for_all_its_containers() -> None:
    late = Point(0.0, 1015, 1, 50)
    assert _stored(_batch(1000, 1), _batch(1015, 4, late=late)).pod(_POD) is None


@pytest.mark.parametrize(
    ("batches", "expected"),
    [
        pytest.param((_batch(1000, 9), _batch(1015, 1, started=1012)), None, id="restarted-just-now"),
        pytest.param(
            (_batch(1000, 9), _batch(1015, 6, started=1003)),
            {"main": Usage(1015, 12, 0.5, 100)},
            id="restarted-long-enough-ago-to-measure-from-its-start",
        ),
        pytest.param(
            (_batch(1000, 1), _batch(1015, 4), _batch(1015, 4)),
            {"main": Usage(1015, 15, 0.2, 100)},
            id="the-same-measurement-again",
        ),
        pytest.param((_batch(1000, 4), _batch(1015, 1)), {}, id="a-counter-that-falls"),
    ],
)
def test_what_restarts_or_repeats_is_not_mixed_up(
    batches: tuple[Batch, ...], expected: dict[str, Usage] | None
) -> None:
    assert _stored(*batches).pod(_POD) == expected


def test_who_is_not_measured_any_more_is_forgotten() -> None:
    storage = _stored(_batch(1000, 1), _batch(1015, 4))
    storage.store({})
    assert storage.pod(_POD) is None
    assert storage.node("node") is None
