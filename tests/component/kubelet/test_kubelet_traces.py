"""What a collector sees of a pod's start on a real kubelet."""

from collections.abc import Iterator

import pytest

from tests.component.kubelet.node_machine import Node
from tests.component.span_collector import Collector, running_collector
from tests.support.waiting import eventually

pytest.importorskip("opentelemetry.proto.collector.trace.v1.trace_service_pb2")


@pytest.fixture
def collector(node: Node) -> Iterator[Collector]:
    """Restarts the kubelet before and after, because it reads its configuration only once."""
    with running_collector() as new_collector:
        node.stop()
        endpoint = f"127.0.0.1:{new_collector.port}"
        node.config["tracing"] = {"endpoint": endpoint, "samplingRatePerMillion": 1_000_000}
        node.start()
        try:
            yield new_collector
        finally:
            node.stop()
            del node.config["tracing"]
            node.start()


def test_cri_spans_are_children_of_sync_pod_span(node: Node, collector: Collector) -> None:
    node.create("traced", {"containers": [{"name": "c", "command": ["sleep", "1000"]}]})
    uid = node.wait_ready("traced")["metadata"]["uid"]

    def syncs() -> set[bytes]:
        """The IDs of this pod's syncPod spans."""
        return {
            span.span_id
            for span in list(collector.spans)
            if span.name == "syncPod"
            and any((item.key, item.value.string_value) == ("k8s.pod.uid", uid) for item in span.attributes)
        }

    def calls() -> set[str]:
        sync_span_ids = syncs()
        return {span.name for span in list(collector.spans) if span.parent_span_id in sync_span_ids}

    procedures = ("RunPodSandbox", "CreateContainer", "StartContainer")
    expected = {f"runtime.v1.RuntimeService/{procedure}" for procedure in procedures}
    eventually(lambda: expected <= calls(), "calls within the sync")
    assert collector.resources[0]["service.name"] == "kubelet"
    node.delete("traced")
    node.wait_until_deleted("traced")
