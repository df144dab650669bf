import pytest

from control_plane.api.meta import ObjectKey
from control_plane.services.metrics_server.storage import Batch, Point, Storage, Usage

_POD = ObjectKey("default", "web")


def _batch(timestamp: float, cpu: float, *, started: float = 0.0, **other_containers: Point) -> Batch:
    return Batch(
        Point(0.0, timestamp, cpu * 2, 200),
        {_POD: {"main": Point(started, timestamp, cpu, 100), **other_containers}},
    )


def _storage_with(*batches: Batch) -> Storage:
    storage = Storage(15.0)
    for batch in batches:
        storage.store_batches({"node": batch})
    return storage


def test_cpu_is_the_rate_between_the_last_two_measurements() -> None:
    storage = _storage_with(_batch(1000, 1), _batch(1015, 4), _batch(1030, 10))
    assert storage.pod(_POD) == {"main": Usage(1030, 15, 0.4, 100)}
    assert storage.node("node") == Usage(1030, 15, 0.8, 200)


def test_single_metrics_sample_yields_no_usage() -> None:
    storage = _storage_with(_batch(1000, 1))
    assert storage.pod(_POD) is None
    assert storage.node("node") is None
    assert not storage.has_metrics


def test_pod_usage_needs_two_samples_for_every_container() -> None:
    late_container = Point(0.0, 1015, 1, 50)
    assert _storage_with(_batch(1000, 1), _batch(1015, 4, late=late_container)).pod(_POD) is None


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
def test_container_restarts_and_repeated_samples_do_not_skew_usage(
    batches: tuple[Batch, ...], expected: dict[str, Usage] | None
) -> None:
    assert _storage_with(*batches).pod(_POD) == expected


def test_unscraped_pods_and_nodes_are_removed_from_storage() -> None:
    storage = _storage_with(_batch(1000, 1), _batch(1015, 4))
    storage.store_batches({})
    assert storage.pod(_POD) is None
    assert storage.node("node") is None
