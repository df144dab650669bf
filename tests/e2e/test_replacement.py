"""`up` replaces a control plane machine that was lost together with its disk."""

from tests.e2e.cluster import Cluster, eventually


def test_lost_control_plane_machine_is_replaced_and_joins_etcd_quorum(
    cluster: Cluster, namespace: str
) -> None:
    cluster.kubectl("-n", namespace, "create", "configmap", "before")
    cluster.destroy_machine("cp2")
    cluster.up()
    assert cluster.etcdctl("cp1", "endpoint health --cluster 2>&1").count("is healthy") == 3
    annotate = ("-n", namespace, "annotate", "--overwrite", "configmap/before", "later=true")
    # With another one off, nothing works without the new member.
    cluster.power_off("cp1")
    eventually(
        lambda: cluster.try_kubectl(*annotate, seconds=10).returncode == 0,
        what="a write with the new member's vote",
    )
    cluster.power_on("cp1")
    eventually(lambda: cluster.kubeforge("status", expect=None).returncode == 0, what="a healthy status")
    cluster.kubeforge("plan", seconds=300)
