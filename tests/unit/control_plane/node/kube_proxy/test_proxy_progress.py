"""When kube-proxy reports itself unhealthy to load balancers."""

from control_plane.node.kube_proxy.sync_progress import Progress


def test_rules_that_cannot_be_written_make_the_proxy_unhealthy() -> None:
    progress = Progress()
    assert not progress.is_healthy(1.0, 30.0)
    progress.record_synced(100.0, more=False)
    assert progress.is_healthy(1000.0, 30.0)
    for now in range(1000, 1060):
        progress.record_queued(float(now))  # Each failed attempt queues everything anew.
        assert progress.is_healthy(float(now), 30.0)
    assert not progress.is_healthy(1060.0, 30.0)
    progress.record_synced(1061.0, more=True)
    assert progress.is_healthy(1120.0, 30.0)
    assert not progress.is_healthy(1121.0, 30.0)
