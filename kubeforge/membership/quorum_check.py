"""Decides whether etcd keeps its quorum when a member is removed. No I/O."""

from collections.abc import Iterable, Sequence

import msgspec

from kubeforge.inventory import members


class EtcdMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member as etcd reports it. `id` is hexadecimal, as etcdctl expects."""

    id: str
    name: str
    healthy: bool
    is_learner: bool = False


def quorum_problem(etcd_members: Sequence[EtcdMember], name: str) -> str:
    """Return why the member cannot be removed now, or an empty string if it can."""
    etcd_members = [member for member in etcd_members if not member.is_learner]
    remaining_members = [member for member in etcd_members if member.name != name]
    total_healthy = sum(member.healthy for member in etcd_members)
    if not remaining_members:
        return f"{name} is the only etcd member, and has all of the cluster's data"
    if total_healthy < len(etcd_members) // 2 + 1:
        return f"etcd has no quorum: {total_healthy} of {len(etcd_members)} members are healthy"
    healthy_count = sum(member.healthy for member in remaining_members)
    if healthy_count < len(remaining_members) // 2 + 1:
        unhealthy_names = ", ".join(member.name for member in remaining_members if not member.healthy)
        return f"without {name} etcd would have no quorum, because {unhealthy_names} is unavailable"
    return ""


def sort_unhealthy_first(
    to_remove: Iterable[members.Member], etcd_members: Iterable[EtcdMember]
) -> list[members.Member]:
    """Order unhealthy etcd members first, because they raise the quorum that later removals need."""
    unhealthy_names = {member.name for member in etcd_members if not member.healthy}
    return sorted(to_remove, key=lambda entry: entry.name not in unhealthy_names)
