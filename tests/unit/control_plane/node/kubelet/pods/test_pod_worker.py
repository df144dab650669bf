"""The retry delay of a pod whose sync keeps failing."""

from pathlib import Path
from unittest.mock import Mock

from control_plane.node.kubelet.pods.worker import PodWorker


def test_pod_sync_retry_delay_does_not_overflow_after_many_failures(tmp_path: Path) -> None:
    services = Mock()
    services.volumes.pod_dir.return_value = str(tmp_path)
    worker = PodWorker(services, {"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": []}})
    delays = [worker._next_retry_delay() for _ in range(2000)]
    assert delays[:2] == [0.6, 1.2] and set(delays[6:]) == {30}
