"""A rehearsal of the data that upstream's API server and controller manager wrote."""

from kubeforge.rehearsal import report
from tests.parity import implementations
from tests.support import rehearsals


def test_rehearsal_of_healthy_upstream_cluster_finds_nothing_destructive(tmp_path):
    with rehearsals.empty_cluster(tmp_path) as cluster:
        rehearsals.populate_workloads(cluster, implementations.upstream_implementation())
        assert cluster.get("secrets/default/password")["secrets/default/password"].startswith(b"k8s:enc:")
        assert all(value.startswith(b"k8s\0") for value in cluster.get("pods/").values())
        result = cluster.run_rehearsal()
    text = "\n".join(report.format_report(result))
    print(text)
    assert not result.has_destructive_findings, text
    assert result.pods == rehearsals.PODS
    changed = rehearsals.findings_by_object(result, "change")
    assert not [name for name in changed if name.startswith(("Pod ", "ReplicaSet ", "Secret "))], text
    assert "would fail" not in text
    assert len(text.splitlines()) <= 20, text
