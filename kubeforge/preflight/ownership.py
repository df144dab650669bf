"""Decides whether a machine belongs to this cluster, another one or none. No I/O."""

from kubeforge.preflight import facts
from kubeforge.state import identity


def belongs_to_cluster(fact: facts.Facts, fingerprint: identity.Fingerprint) -> bool:
    """Compare cluster IDs. If either is missing, compare CAs, which several clusters may share."""
    if fact.identity and fingerprint.id:
        return fact.identity.cluster.id == fingerprint.id
    return bool(fact.authorities & fingerprint.authorities)


def ownership_problem(fact: facts.Facts, fingerprint: identity.Fingerprint) -> str:
    """Return an error if the machine belongs to another cluster, or an empty string."""
    if belongs_to_cluster(fact, fingerprint):
        return ""
    if fact.identity:
        cluster = fact.identity.cluster
        return (
            f"it belongs to the cluster {cluster.name} that {cluster.operator} created on "
            f"{cluster.created[:10]}; to manage that cluster, use its inventory, and its state is "
            f"fetched from its control plane; {_REMEDY}"
        )
    if fact.authorities and any(software.what == "kubeadm" for software in fact.foreign):
        return (
            "it belongs to a kubeadm cluster; take that cluster over with kubeforge adopt, or remove the "
            "machine from it (kubeadm reset)"
        )
    if fact.authorities:
        return (
            "it belongs to a cluster whose keys are not in this state directory; to manage that "
            "cluster, run kubeforge up where it was created, which copies its state to its control "
            f"plane; {_REMEDY}"
        )
    return ""


def reset_problem(fact: facts.Facts, fingerprint: identity.Fingerprint) -> str:
    """Return why `down` must not reset the machine, or an empty string.

    Other Kubernetes distributions keep their CA elsewhere, but share paths such as /var/lib/kubelet with us.
    """
    if problem := ownership_problem(fact, fingerprint):
        return problem
    if fact.foreign and not belongs_to_cluster(fact, fingerprint):
        software = fact.foreign[0]
        return (
            f"it is not in this cluster, and {software.what} is or was installed on it ({software.path}); "
            "remove the machine from the inventory"
        )
    return ""


_REMEDY = "to use the machine here, first remove it from that cluster (kubeforge remove, or down)"
