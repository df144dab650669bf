"""Removes an etcd member by running etcdctl on a remaining machine.

Source: https://etcd.io/docs/v3.5/op-guide/runtime-configuration/
"""

import json

import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.membership import quorum_check
from kubeforge.remote_state import machines
from kubeforge.ssh import client as ssh

_TRIES = 3
"""Removing the leader starts an election, during which the request may get no response."""
_PKI = "/etc/kubernetes/pki/etcd"
_ETCDCTL = (
    t"ETCDCTL_API=3 etcdctl --command-timeout=5s --endpoints=https://127.0.0.1:2379 --cacert={_PKI}/ca.crt "
    t"--cert={_PKI}/healthcheck-client.crt --key={_PKI}/healthcheck-client.key"
)
# The health check's exit code only shows that some member is unhealthy. The output shows which.
_MEMBER_STATUS_COMMAND = (
    t"{_ETCDCTL} member list -w json || exit; "
    t"{_ETCDCTL} endpoint health --cluster -w json 2>/dev/null || true"
)


def list_members(client: paramiko.SSHClient, machine: model.Machine) -> list[quorum_check.EtcdMember]:
    """List the etcd members and their health.

    Raises: errors.VerifyError if the machine or its etcd is unavailable.
    """
    try:
        member_list, health, *_ = [
            *machines.as_root(client, machine, _MEMBER_STATUS_COMMAND).splitlines(),
            "[]",
        ]
    except ssh.Unreachable as error:
        raise errors.VerifyError(
            f"etcd on {machine.name} is unavailable: {error.cause}",
            hint=(
                "no member can be removed without quorum; bring machines back, or run: kubeforge recover-etcd"
            ),
        ) from error
    healthy_endpoints = {entry["endpoint"] for entry in json.loads(health) if entry["health"]}
    return [
        quorum_check.EtcdMember(
            id=f"{entry['ID']:x}",
            name=entry.get("name", ""),
            healthy=bool(healthy_endpoints & set(entry.get("clientURLs", ()))),
            is_learner=entry.get("isLearner", False),
        )
        for entry in json.loads(member_list)["members"]
    ]


def check(client: paramiko.SSHClient, machine: model.Machine, name: str) -> str:
    """Return the ID of the member `name`, or an empty string if it is already gone.

    Raises: errors.VerifyError if removing it is unsafe.
    """
    etcd_members = list_members(client, machine)
    target = next((member for member in etcd_members if member.name == name), None)
    if target is None:
        return ""
    if problem := quorum_check.quorum_problem(etcd_members, name):
        raise errors.VerifyError(
            f"{name} cannot be removed: {problem}",
            hint="bring the other members back first; see: kubeforge status",
        )
    return target.id


def remove(client: paramiko.SSHClient, machine: model.Machine, name: str) -> None:
    """Remove the member `name` if it exists.

    Raises: errors.VerifyError.
    """
    for attempts_left in reversed(range(_TRIES)):
        member = check(client, machine, name)
        if not member:
            return
        try:
            machines.as_root(client, machine, t"{_ETCDCTL} --command-timeout=20s member remove {member}")
        except ssh.Unreachable as error:
            if not attempts_left:
                raise errors.VerifyError(
                    f"etcd refuses to remove {name}: {error.cause}", hint="run the same command again"
                ) from error
