"""Adds a machine without data to the existing etcd cluster, or bootstraps a new one if none responds.

A new member is a learner until it has caught up, so a failed start cannot cost the cluster its quorum.
A member that lost its disk is removed first, because etcd does not readmit one that has forgotten its votes.
The unit reads the start mode from `start.env` in the data directory, which matters only on the first start. A
member with data that the cluster no longer lists, as after quorum recovery, rejoins the same way. So does one
that exits because of its data, as after its VM was restored from a snapshot.

Source: https://etcd.io/docs/v3.5/op-guide/runtime-configuration/
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import time
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import systemd
from ansible_collections.kubeforge.machine.plugins.remote.etcdctl import etcdctl
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

CONNECT = 1.0
ADD_TIMEOUT = 60.0
"""Seconds to retry `member add`, which etcd rejects until all members have been connected for five."""
START = 180.0
"""Seconds for a new member to catch up."""
_UNHEALTHY_CLUSTER_ERRORS = ("unhealthy cluster",)
_NOT_CAUGHT_UP = ("in sync with leader", "not enough started members")
DAMAGE_PATTERN = (
    r"tocommit.* is out of range|crc mismatch|max entry size limit exceeded|wal: file not found"
    r"|failed to read WAL|failed to recover v3 backend|snapshot file doesn.t exist|invalid database"
    r"|freepages: failed|found data inconsistency|checkInitialHashKV failed|^unexpected fault address"
    r"|(^panic|(fatal|panic).,).*(unexpected EOF|checksum error|invalid page|file size too small)"
)
"""What etcd logs as it exits because of its data. Other failures, such as a wrong flag, keep the member."""
HARMLESS_PATTERN = r'^\{"level":"(debug|info|warn)"|/registry/'
"""Lines that prove no damage: etcd has continued, or it quotes a key, which any user can choose."""
NO_QUORUM = (
    "etcd has no quorum, so {name} cannot join it; bring the other members back, or run: "
    "kubeforge recover-etcd"
)


def bracket_ipv6(address: str) -> str:
    """Put an IPv6 address in brackets, so that a port can follow."""
    return f"[{address}]" if ":" in address else address


def listens(address: str, port: int) -> bool:
    """Return whether the port accepts connections."""
    try:
        with socket.create_connection((address, port), CONNECT):
            return True
    except OSError:
        return False


def etcdctl_json(endpoints: list[str], *arguments: str) -> dict[str, Any]:
    """Run etcdctl and return its JSON output."""
    return dict(
        json.loads(etcdctl(*arguments, "--write-out=json", "--command-timeout=10s", endpoints=endpoints))
    )


def member_list(endpoint: str) -> list[dict[str, Any]]:
    """Return one member's own view. Without quorum, etcdctl 3.6 needs a flag that older versions reject."""
    try:
        return list(etcdctl_json([endpoint], "member", "list", "--consistency=s")["members"])
    except Failure as failure:
        if "unknown flag" not in str(failure):
            raise
    return list(etcdctl_json([endpoint], "member", "list")["members"])


def _retry_etcdctl(seconds: float, reasons: tuple[str, ...], endpoints: list[str], *arguments: str) -> str:
    """Run etcdctl until it no longer fails for one of the temporary `reasons`."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return etcdctl(*arguments, "--command-timeout=10s", endpoints=endpoints)
        except Failure as failure:
            if not any(reason in str(failure) for reason in reasons) or time.monotonic() > deadline:
                raise
        time.sleep(1)


def add_member(endpoints: list[str], name: str, url: str) -> list[dict[str, Any]]:
    """Add the member as a learner, and return all members. etcd 3.3 can only add voting members."""
    command = ("member", "add", name, f"--peer-urls={url}", "--write-out=json")
    try:
        output = _retry_etcdctl(ADD_TIMEOUT, _UNHEALTHY_CLUSTER_ERRORS, endpoints, *command, "--learner")
    except Failure as failure:
        if "unknown flag" not in str(failure):
            raise
        output = _retry_etcdctl(ADD_TIMEOUT, _UNHEALTHY_CLUSTER_ERRORS, endpoints, *command)
    return list(json.loads(output)["members"])


def _learners_by_peer_url(members: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the non-voting members by peer URL."""
    return {url: member for member in members if member.get("isLearner") for url in member["peerURLs"]}


def _peer_urls(params: dict[str, Any]) -> dict[str, str]:
    return {
        member["name"]: f"https://{bracket_ipv6(member['address'])}:{params['peer_port']}"
        for member in params["members"]
    }


def _remove_abandoned_learners(
    params: dict[str, Any], endpoints: list[str], peers: list[dict[str, Any]]
) -> None:
    """Remove learners that never started and are no longer wanted, because etcd allows only one."""
    for url, learner in _learners_by_peer_url(peers).items():
        if learner.get("name") or url in _peer_urls(params).values():
            raise Failure(
                f"{params['name']} cannot join etcd, because the member at {url} has not finished joining; "
                "fix or remove that member, and run the command again"
            )
        etcdctl_json(endpoints, "member", "remove", f"{learner['ID']:x}")


def _start_and_promote(endpoints: list[str], members: list[dict[str, Any]], url: str) -> None:
    systemd.systemctl("reset-failed", "etcd")
    if failure := systemd.systemctl("restart", "etcd", timeout=START):
        raise Failure(f"{failure}\n{systemd.journal('etcd')}")
    if learner := _learners_by_peer_url(members).get(url):
        _retry_etcdctl(START, _NOT_CAUGHT_UP, endpoints, "member", "promote", f"{learner['ID']:x}")


def write_initial_cluster_env(params: dict[str, Any], state: str, urls: list[tuple[str, str]]) -> None:
    """Write the initial cluster and its state to `start.env`."""
    path = f"{params['data']}/start.env"
    cluster = ",".join(f"{name}={url}" for name, url in urls)
    with open(path, "w") as file:
        file.write(f"ETCD_INITIAL_CLUSTER={cluster}\nETCD_INITIAL_CLUSTER_STATE={state}\n")
        file.flush()
        os.fsync(file.fileno())
    shutil.chown(path, params["owner"], params["owner"])


def join(params: dict[str, Any], endpoints: list[str], members: list[dict[str, Any]], url: str) -> None:
    """Join, and wait until the member has caught up: only then may the next one join."""
    name = params["name"]
    # A member has no name until it starts. If an interrupted run added this one to a single-member cluster
    # as a voting member, there is no quorum until then.
    own_member = next((member for member in members if url in member["peerURLs"]), None)
    # A machine that has moved is listed at its previous address.
    own_member = own_member or next((member for member in members if member.get("name") == name), None)
    if own_member is None or own_member.get("name"):
        if not has_quorum(endpoints):
            raise Failure(NO_QUORUM.format(name=name))
        _remove_abandoned_learners(
            params, endpoints, [member for member in members if member is not own_member]
        )
        if own_member is not None:
            etcdctl_json(endpoints, "member", "remove", f"{own_member['ID']:x}")
        members = add_member(endpoints, name, url)
    initial_cluster = [
        (member.get("name") or name, peer) for member in members for peer in member["peerURLs"]
    ]
    write_initial_cluster_env(params, "existing", initial_cluster)
    _start_and_promote(endpoints, members, url)


def has_quorum(endpoints: list[str]) -> bool:
    try:
        etcdctl_json(endpoints, "get", "health")
    except Failure:
        return False
    return True


def member_lists_by_endpoint(params: dict[str, Any], urls: dict[str, str]) -> dict[str, list[dict[str, Any]]]:
    """Return the member list of each other member that responds, by its endpoint.

    A member that another one no longer lists was removed, and what it believes does not count.
    """
    port, member_lists = params["client_port"], {}
    for member in params["members"]:
        if member["name"] != params["name"] and listens(member["address"], port):
            endpoint = f"https://{bracket_ipv6(member['address'])}:{port}"
            with suppress(Failure):  # it is waiting for this member to bootstrap the cluster
                member_lists[endpoint] = (urls[member["name"]], member_list(endpoint))
    return {
        endpoint: members
        for endpoint, (url, members) in member_lists.items()
        if all(is_listed(url, peers) for _, peers in member_lists.values())
    }


def is_listed(url: str, members: list[dict[str, Any]]) -> bool:
    return any(url in member["peerURLs"] for member in members)


def update_peer_url(params: dict[str, Any], url: str, check: bool) -> bool:
    """Update a sole member's peer URL to its machine's new address, for future members."""
    local_endpoints = [f"https://127.0.0.1:{params['client_port']}"]
    try:
        members = (
            etcdctl_json(local_endpoints, "member", "list")["members"]
            if listens("127.0.0.1", params["client_port"])
            else []
        )
    except Failure:
        return False  # not up yet; the next run updates it
    if len(members) != 1 or is_listed(url, members):
        return False
    if not check:
        etcdctl_json(local_endpoints, "member", "update", f"{members[0]['ID']:x}", f"--peer-urls={url}")
    return True


def archive_removed_member_data(data: str) -> None:
    """Stop a member that must rejoin, and keep its data under another name."""
    if failure := systemd.systemctl("stop", "etcd"):
        raise Failure(failure)
    os.rename(f"{data}/member", f"{data}/member.before-rejoin-{time.strftime('%Y%m%d-%H%M%S')}")


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Join or bootstrap the cluster, unless this member has data and is still listed."""
    name, data = params["name"], params["data"]
    urls = _peer_urls(params)
    member_lists = member_lists_by_endpoint(params, urls)
    endpoints, members = list(member_lists), next(iter(member_lists.values()), [])
    # Only the WAL proves membership. A failed start leaves the parent directories behind.
    has_data = os.path.isdir(f"{data}/member/wal")
    if has_data and urls[name] in _learners_by_peer_url(members):
        if not check:
            _start_and_promote(endpoints, members, urls[name])
        diff = {"prepared": f"etcd: {name} becomes a voting member\n"}
        return {"changed": True, "joined": not check, "diff": diff}
    must_rejoin = (
        has_data
        and members
        and (
            is_removed(name, urls[name], member_lists) or (has_damaged_data(params) and has_quorum(endpoints))
        )
    )
    if has_data and not must_rejoin:
        has_moved = not members and update_peer_url(params, urls[name], check)
        diff = {"prepared": f"etcd: {name} is a member at {urls[name]}\n"} if has_moved else {}
        return {"changed": has_moved, "joined": False, "diff": diff}
    if not members and params.get("cluster_exists"):
        raise Failure(NO_QUORUM.format(name=name))
    diff = {"prepared": f"etcd: {name} {'joins the' if members else 'starts a new'} cluster\n"}
    if check:
        return {"changed": True, "joined": False, "diff": diff}
    if has_data:
        archive_removed_member_data(data)
    if members:
        join(params, endpoints, members, urls[name])
    else:
        write_initial_cluster_env(params, "new", list(urls.items()))
    return {"changed": True, "joined": bool(members), "diff": diff}


def has_damaged_data(params: dict[str, Any]) -> bool:
    """Return whether this member has just exited because of its data, and has not recovered."""
    lines = systemd.recent_output("etcd", 30).split("\n")
    if not any(re.search(DAMAGE_PATTERN, line) and not re.search(HARMLESS_PATTERN, line) for line in lines):
        return False
    return not has_quorum([f"https://127.0.0.1:{params['client_port']}"])


def is_removed(name: str, url: str, found: dict[str, list[dict[str, Any]]]) -> bool:
    """Return whether a cluster that has quorum knows this member neither by name nor by address."""
    is_member = any(
        is_listed(url, members) or any(member.get("name") == name for member in members)
        for members in found.values()
    )
    return not is_member and has_quorum(list(found))
