"""Decides whether etcd keeps its quorum when a member is removed. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from kubeforge.inventory import members


class EtcdMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member as etcd reports it. `id` is hexadecimal, as etcdctl expects."""

    id: str
    name: str
    healthy: bool
    is_learner: bool = False


def quorum_problem(found: Sequence[EtcdMember], name: str) -> str:
    """Return why the member cannot be removed now, or an empty string if it can."""
    found = [member for member in found if not member.is_learner]
    staying = [member for member in found if member.name != name]
    healthy = sum(member.healthy for member in found)
    if not staying:
        return f"{name} is the only etcd member, and has all of the cluster's data"
    if healthy < len(found) // 2 + 1:
        return f"etcd has no quorum: {healthy} of {len(found)} members are healthy"
    left = sum(member.healthy for member in staying)
    if left < len(staying) // 2 + 1:
        sick = ", ".join(member.name for member in staying if not member.healthy)
        return f"without {name} etcd would have no quorum, because {sick} is unavailable"
    return ""


def dead_first(leaving: Iterable[members.Member], found: Iterable[EtcdMember]) -> list[members.Member]:
    """Order unhealthy etcd members first, because they raise the quorum that later removals need."""
    dead = {member.name for member in found if not member.healthy}
    return sorted(leaving, key=lambda one: one.name not in dead)
