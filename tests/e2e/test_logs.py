"""Container logs and unit journals reach a central log backend that was unavailable during `up`."""

from tests.e2e.cluster import IMAGE, Cluster, eventually
from tests.support import log_stores


def test_pod_log_lines_reach_loki_once_with_labels(
    cluster: Cluster, namespace: str, log_store: log_stores.Loki
) -> None:
    options = [f"--image={IMAGE}", "--labels=app=writer", "--restart=Never"]
    script = "seq 1 3000; sleep 1; seq 3001 6000; echo done >&2"
    cluster.kubectl("-n", namespace, "run", "writer", *options, "--command", "--", "sh", "-c", script)

    def lines() -> list[str]:
        return [text for text, labels in list(log_store.lines) if labels.get("namespace") == namespace]

    eventually(lines, lambda received: len(received) >= 6001, what="all lines are in the store")
    assert sorted(lines(), key=lambda text: (len(text), text)) == sorted(
        [*map(str, range(1, 6001)), "done"], key=lambda text: (len(text), text)
    )
    # Other pods, whose lines have waited for the store, may have said the same.
    labels = next(
        labels for text, labels in log_store.lines if text == "done" and labels.get("namespace") == namespace
    )
    assert labels["node"] in ("w1", "w2")
    assert (labels["pod"], labels["container"], labels["app"], labels["stream"]) == (
        "writer",
        "writer",
        "writer",
        "stderr",
    )
    # What was said before anybody listened.
    eventually(
        lambda: {(labels.get("node"), labels.get("unit")) for _, labels in list(log_store.lines)},
        lambda sources: {("cp1", "kube-apiserver"), ("w1", "kubelet"), ("w1", "containerd")} <= sources,
        what="journals of all nodes",
    )


def test_long_journal_message_is_shipped_untruncated(cluster: Cluster, log_store: log_stores.Loki) -> None:
    message = "long" * 2000
    fields = f"OBJECT_SYSTEMD_UNIT=kubelet.service MESSAGE={message}"
    cluster.on("w1", f"printf '%s\\n' {fields} | logger --journald")
    eventually(lambda: any(text == message for text, _ in list(log_store.lines)), what="the long message")
