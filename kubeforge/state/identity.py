"""A cluster's identity, which is stored in its state directory and on each of its machines.

Names need not be unique, so the first `up` generates an ID.
"""

import datetime
import getpass
import hashlib
import os
import re
import uuid

import msgspec

from kubeforge import errors
from kubeforge.state import local as states


class Cluster(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A cluster's ID, name, creator and creation time.

    0.7.0 turns hardening off without `hardened`, so that field has to survive until a rollback.
    """

    id: str
    name: str
    created: str
    operator: str
    hardened: bool = False
    portable_containers: bool = False
    own_dns_port: bool = False


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `/etc/kubeforge/machine.json`: a machine's cluster, roles and release."""

    cluster: Cluster
    role: str
    release: str


def is_release_name(text: str) -> bool:
    return bool(re.fullmatch(r"[0-9]{1,9}\.[0-9]{1,9}[\w.+-]{0,64}", text, re.ASCII))


def parse_machine(text: str) -> Machine | None:
    """Return the content of `machine.json`, or None if the text is missing or invalid."""
    try:
        machine = msgspec.json.decode(text, type=Machine)
    except msgspec.DecodeError, RecursionError:
        return None
    return machine if not machine.release or is_release_name(machine.release) else None


def parse_release(text: str) -> str:
    """Return the release in `machine.json`, or an empty string if the text is missing or invalid."""
    return machine.release if (machine := parse_machine(text)) else ""


class Fingerprint(msgspec.Struct, frozen=True):
    """Identifies this cluster's machines: by its ID, or older ones by CA certificate checksums."""

    id: str = ""
    authorities: frozenset[str] = frozenset()
    predates_dns_port: bool = False


EMPTY_FINGERPRINT = Fingerprint()
"""Matches no machine, for a cluster that has none yet."""


def read(state: states.ClusterState) -> Cluster | None:
    """Return the cluster's identity, or None if it has none yet.

    Raises: errors.StateError when the file is damaged.
    """
    try:
        return msgspec.json.decode(state.identity_file.read_bytes(), type=Cluster)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.identity_file} is damaged: {error}",
            hint=(
                "restore it from a copy of the state directory, or remove it so that the next up rewrites it"
            ),
        ) from error


def has_upstream_container_hashes(state: states.ClusterState) -> bool:
    """Return whether the cluster's containers have always had the hash that upstream's kubelet expects.

    In a cluster from 0.1 or 0.2, releases up to 0.7.0 gave them another one.
    """
    cluster = read(state)
    return cluster is None or cluster.portable_containers


def predates_dns_port(state: states.ClusterState) -> bool:
    """Return whether the cluster was created when cluster DNS always listened on port 53.

    It stays there until `dns.port` is set, because firewalls and nodes of earlier releases allow no other.
    """
    cluster = read(state)
    return not (cluster.own_dns_port if cluster else state.is_new_cluster)


def cluster_fingerprint(state: states.ClusterState) -> Fingerprint:
    cluster = read(state)
    certificates = [
        path for path in (state.pki_dir / "ca.crt", state.pki_dir / "etcd/ca.crt") if path.exists()
    ]
    return Fingerprint(
        id=cluster.id if cluster else "",
        authorities=frozenset(hashlib.sha256(path.read_bytes()).hexdigest() for path in certificates),
        predates_dns_port=predates_dns_port(state),
    )


def ensure_cluster_identity(
    state: states.ClusterState, name: str, now: datetime.datetime, reported: Cluster | None = None
) -> Cluster:
    """Return the cluster's identity. If it has none, save the machines' (`reported`) or generate one."""
    existing_identity = read(state)
    if existing_identity is None:
        existing_identity = reported or Cluster(
            id=str(uuid.uuid4()),
            name=name,
            created=now.astimezone(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            operator=current_administrator(),
            hardened=True,
            portable_containers=state.is_new_cluster,
            own_dns_port=state.is_new_cluster,
        )
        states.write_atomic(
            state.identity_file, msgspec.json.format(msgspec.json.encode(existing_identity)) + b"\n"
        )
    return existing_identity


def current_administrator() -> str:
    """Return `user@host` for the current administrator."""
    try:
        user = getpass.getuser()
    except KeyError, OSError:  # in a container, say, whose user has no name
        user = str(os.getuid())
    return f"{user}@{os.uname().nodename}"


def machine_identity(cluster: Cluster, role: str, release: str) -> Machine:
    return Machine(cluster=cluster, role=role, release=release)
