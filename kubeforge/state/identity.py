"""Whose machine is this: a cluster's identity, in its state folder and on each of its machines.

The name of a cluster is for people, and two can have the same. The id is made once, by the first `up`.
"""

from __future__ import annotations

import datetime
import getpass
import hashlib
import os
import uuid

import msgspec

from kubeforge import errors
from kubeforge.state import local as states


class Cluster(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the state folder knows: who made the cluster, and when; `hardened`: with the defaults of
    `kubeforge.config.hardening`."""

    id: str
    name: str
    created: str
    operator: str
    hardened: bool = False
    portable_containers: bool = False


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """`/etc/kubeforge/machine.json`."""

    cluster: Cluster
    role: str
    release: str


def release(text: str) -> str:
    """Return the release that `machine.json` tells, "" for an older machine's or none."""
    try:
        return msgspec.json.decode(text, type=Machine).release
    except msgspec.DecodeError:
        return ""


class Own(msgspec.Struct, frozen=True):
    """How machines of this cluster are known: by its id; older ones by their authorities' certificates, of
    which these are the checksums."""

    id: str = ""
    authorities: frozenset[str] = frozenset()


NOBODY = Own()
"""Of a cluster that no machine is in yet."""


def read(state: states.ClusterState) -> Cluster | None:
    """Raises: errors.StateError when the file is damaged."""
    try:
        return msgspec.json.decode(state.identity.read_bytes(), type=Cluster)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.identity} is damaged: {error}",
            hint=(
                "restore it from a copy of the state directory, or remove it so that the next up rewrites it"
            ),
        ) from error


def has_portable_containers(state: states.ClusterState) -> bool:
    """Return whether the cluster's containers have always had the hash that upstream's kubelet expects.

    Older clusters keep the hash of 0.1, because a rollback would otherwise restart their containers.
    """
    cluster = read(state)
    return cluster is None or cluster.portable_containers


def own(state: states.ClusterState) -> Own:
    cluster = read(state)
    certificates = [path for path in (state.pki / "ca.crt", state.pki / "etcd/ca.crt") if path.exists()]
    return Own(
        id=cluster.id if cluster else "",
        authorities=frozenset(hashlib.sha256(path.read_bytes()).hexdigest() for path in certificates),
    )


def ensure(
    state: states.ClusterState, name: str, now: datetime.datetime, told: Cluster | None = None
) -> Cluster:
    """Return the cluster's identity; a new one is made, or taken over from what its machines have `told`."""
    found = read(state)
    if found is None:
        found = told or Cluster(
            id=str(uuid.uuid4()),
            name=name,
            created=now.astimezone(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            operator=operator(),
            hardened=state.is_new,
            portable_containers=state.is_new,
        )
        states.write_atomic(state.identity, msgspec.json.format(msgspec.json.encode(found)) + b"\n")
    return found


def operator() -> str:
    """Return who works on this computer, and which it is."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):  # in a container, say, whose user has no name
        user = str(os.getuid())
    return f"{user}@{os.uname().nodename}"


def of_machine(cluster: Cluster, role: str, release: str) -> Machine:
    return Machine(cluster=cluster, role=role, release=release)
