"""An agent on the node asks the kubelet itself for its pods."""

import grpc

from tests.component.kubelet.node_machine import Node

SLEEP = ["sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.2; done"]
#: How a WatchPodsEvent begins.
SYNCED, DELETED = b"\x08\x04", b"\x08\x03"


def test_pods_api_watch_reports_pod_creation_and_deletion(node: Node) -> None:
    node.create("seen", {"containers": [{"name": "c", "command": SLEEP}]})
    uid = node.wait_ready("seen")["metadata"]["uid"].encode()
    with grpc.insecure_channel(f"unix://{node.folder}/kubelet/pods-api/pods-api.sock") as channel:
        assert uid in channel.unary_unary("/v1alpha1.Pods/ListPods")(b"", timeout=10)
        events = channel.unary_stream("/v1alpha1.Pods/WatchPods")(b"", timeout=60)
        initial_events = []
        while (event := next(events)) != SYNCED:
            initial_events.append(event)
        assert any(uid in event for event in initial_events)
        node.delete("seen")
        while not (event := next(events)).startswith(DELETED):
            assert uid in event
        assert uid in event
        events.cancel()
