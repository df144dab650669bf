"""Removes an etcd member by running etcdctl on a remaining machine.

Source: https://etcd.io/docs/v3.5/op-guide/runtime-configuration/
"""

from __future__ import annotations

import json

import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.membership import quorum_check
from kubeforge.ssh import client as ssh
from kubeforge.state.remote import machines

_TRIES = 3
"""Removing the leader starts an election, during which the request may get no response."""
_PKI = "/etc/kubernetes/pki/etcd"
_CTL = (
    f"ETCDCTL_API=3 etcdctl --command-timeout=5s --endpoints=https://127.0.0.1:2379 --cacert={_PKI}/ca.crt "
    f"--cert={_PKI}/healthcheck-client.crt --key={_PKI}/healthcheck-client.key"
)
# The health check's exit code only shows that some member is unhealthy. The output shows which.
_LOOK = f"{_CTL} member list -w json || exit; {_CTL} endpoint health --cluster -w json 2>/dev/null || true"


def members(client: paramiko.SSHClient, machine: model.Machine) -> list[quorum_check.EtcdMember]:
    """List the etcd members and their health.

    Raises: errors.VerifyError if the machine or its etcd is unavailable.
    """
    try:
        listed, health, *_ = [*machines.as_root(client, machine, _LOOK).splitlines(), "[]"]
    except ssh.Unreachable as error:
        raise errors.VerifyError(
            f"etcd on {machine.name} is unavailable: {error.cause}",
            hint=(
                "no member can be removed without quorum; bring machines back, or run: kubeforge recover-etcd"
            ),
        ) from error
    healthy = {one["endpoint"] for one in json.loads(health) if one["health"]}
    return [
        quorum_check.EtcdMember(
            id=f"{one['ID']:x}",
            name=one.get("name", ""),
            healthy=bool(healthy & set(one.get("clientURLs", ()))),
            is_learner=one.get("isLearner", False),
        )
        for one in json.loads(listed)["members"]
    ]


def check(client: paramiko.SSHClient, machine: model.Machine, name: str) -> str:
    """Return the ID of the member `name`, or an empty string if it is already gone.

    Raises: errors.VerifyError if removing it is unsafe.
    """
    found = members(client, machine)
    leaving = next((member for member in found if member.name == name), None)
    if leaving is None:
        return ""
    if problem := quorum_check.quorum_problem(found, name):
        raise errors.VerifyError(
            f"{name} cannot be removed: {problem}",
            hint="bring the other members back first; see: kubeforge status",
        )
    return leaving.id


def remove(client: paramiko.SSHClient, machine: model.Machine, name: str) -> None:
    """Remove the member `name` if it exists.

    Raises: errors.VerifyError.
    """
    for left in reversed(range(_TRIES)):
        member = check(client, machine, name)
        if not member:
            return
        try:
            machines.as_root(client, machine, f"{_CTL} --command-timeout=20s member remove {member}")
        except ssh.Unreachable as error:
            if not left:
                raise errors.VerifyError(
                    f"etcd refuses to remove {name}: {error.cause}", hint="run the same command again"
                ) from error
