"""A partitioned control plane machine keeps running, but must neither lead nor serve stale data."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.cluster import Cluster, eventually

#: Lets through what the operator's computer sends, and the way back.
_CUT = """
address=${SSH_CLIENT%% *}
nft -f - <<RULES
table inet cut {
  chain in { type filter hook input priority -300; iifname != "lo" ip saddr != $address drop; }
  chain out { type filter hook output priority -300; oifname != "lo" ip daddr != $address drop; }
}
RULES
"""


@contextmanager
def partition_machine(cluster: Cluster, machine: str) -> Iterator[None]:
    cluster.on(machine, _CUT)
    try:
        yield
    finally:
        cluster.on(machine, "nft delete table inet cut")


def test_partitioned_machine_loses_leadership_and_serves_no_stale_reads(
    cluster: Cluster, namespace: str
) -> None:
    victim = cluster.lease_holder("kube-controller-manager")
    direct_options = (
        f"--server=https://{cluster.addresses[victim]}:6443",
        "--request-timeout=5s",
        "-n",
        namespace,
    )
    writing = ("create", "configmap")
    cluster.kubectl("-n", namespace, *writing, "before")
    cluster.kubectl(*direct_options, "get", "configmap", "before")
    with partition_machine(cluster, victim):
        eventually(
            lambda: cluster.try_kubectl("-n", namespace, *writing, "during").returncode,
            lambda code: code == 0,
            what="a write through the load balancer",
        )
        for lease in ("kube-controller-manager", "kube-scheduler"):
            eventually(
                lambda lease=lease: cluster.lease_holder(lease),
                lambda name: name not in ("", victim),
                what=f"another leader of {lease}",
            )
        # What becomes of the write nobody can tell: its client has no answer.
        for request in (("get", "configmap", "before"), (*writing, "unanswered")):
            rejected = cluster.try_kubectl(*direct_options, *request)
            assert rejected.returncode != 0, rejected.stdout
        assert cluster.try_kubectl(*direct_options, "get", "--raw=/readyz").returncode != 0
    eventually(
        lambda: cluster.try_kubectl(*direct_options, "get", "configmap", "during").returncode == 0,
        what="the truth on the machine that is back",
    )
    eventually(
        lambda: cluster.kubeforge("status", expect=None).returncode == 0, seconds=90, what="a healthy status"
    )
