"""The steps on one machine that give etcd members new addresses; `kubeforge` decides their order.

Only the member's certificates and URLs change, so this works on the unit of any release. A disabled unit
marks a member that must not start on its data, because another member may have formed a new cluster.

Source: https://etcd.io/docs/v3.5/op-guide/runtime-configuration/, and etcd's server/storage/wal.
"""

from __future__ import annotations

import glob
import os
import re
import struct
from collections.abc import Iterator
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    atomic_write,
    command,
    etcd_member,
    etcdctl,
    systemd,
    undo,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

_URL_FLAG = re.compile(r"--(?:listen|advertise|initial-advertise)-(?:client|peer)-urls=\S+")
_HOST = re.compile(r"(?<=https://)(?!127\.0\.0\.1:)(?:\[[0-9a-f:.]+\]|(?!0\.0\.0\.0:)[0-9.]+)(?=:)")
_STATE_RECORD = 3


def with_address(unit_text: str, address: str) -> str:
    """Return the unit with `address` in the URLs at which the member listens and that it advertises."""
    host = etcd_member.bracket_ipv6(address)
    return _URL_FLAG.sub(lambda flag: _HOST.sub(host, flag[0]), unit_text)


def _systemctl(*arguments: str) -> None:
    if failure := systemd.systemctl(*arguments):
        raise Failure(failure)


def configure(params: dict[str, Any]) -> dict[str, Any]:
    """Install the certificates and any new URLs, and restart the member unless it already runs with them."""
    unit = f"{command.UNITS}/etcd.service"
    contents = {f"{etcdctl.PKI}/{name}": text for name, text in params["files"].items()}
    if "address" in params:
        contents[unit] = with_address((undo.read_file_if_exists(unit) or b"").decode(), params["address"])
    for path, text in contents.items():
        if undo.read_file_if_exists(path) not in (None, text.encode()):
            info = os.stat(path)
            owner = (info.st_uid, info.st_gid)
            atomic_write.write(path, text.encode(), mode=info.st_mode & 0o777, owner=owner)
    _systemctl("daemon-reload")
    properties = systemd.show("etcd")
    arguments = undo.read_file_if_exists(f"/proc/{properties.get('MainPID', 0)}/cmdline") or b""
    running = command.Command(arguments.decode(errors="replace").split("\0"), "", {})
    flag = "listen-peer-urls"
    is_current = running.flag(flag) == command.read_unit_command("etcd").flag(flag)
    if properties.get("UnitFileState") == "enabled" and not is_current:
        systemd.systemctl("reset-failed", "etcd")
        _systemctl("restart", "--no-block", "etcd")
    return {}


def probe(params: dict[str, Any]) -> dict[str, Any]:
    """Return whether this member is part of a quorum."""
    try:
        etcdctl.etcdctl("get", "health", "--command-timeout=3s", "--dial-timeout=2s")
    except Failure:
        return {"has_quorum": False}
    return {"has_quorum": True}


def start(params: dict[str, Any]) -> dict[str, Any]:
    _systemctl("enable", "etcd")
    systemd.systemctl("reset-failed", "etcd")
    _systemctl("start", "--no-block", "etcd")
    return {}


def stop(params: dict[str, Any]) -> dict[str, Any]:
    """Stop the member, also across a reboot, and return its data directory and commit index."""
    _systemctl("disable", "--now", "etcd")
    data = command.read_unit_command("etcd").flag("data-dir")
    return {"data": data, "commit": commit_index(data)}


def _fields(message: bytes) -> dict[int, Any]:
    """Decode a Protobuf message that has only integers and byte strings. Raises: IndexError."""
    fields: dict[int, Any] = {}
    position = 0

    def read_integer() -> int:
        nonlocal position
        value = shift = 0
        while True:
            byte = message[position]
            position, value, shift = position + 1, value | (byte & 0x7F) << shift, shift + 7
            if byte < 0x80:
                return value

    while position < len(message):
        tag, value = read_integer(), read_integer()
        fields[tag >> 3] = message[position : position + value] if tag & 7 else value
        position += value if tag & 7 else 0
    return fields


def _records(path: str) -> Iterator[dict[int, Any]]:
    """Yield a WAL segment's records, up to its preallocated end or a torn write."""
    with open(path, "rb") as file:
        while len(header := file.read(8)) == 8:
            (frame,) = struct.unpack("<Q", header)
            length, padding = frame & (2**56 - 1), frame >> 56 & 7
            if not 0 < length <= os.fstat(file.fileno()).st_size:
                return
            try:
                yield _fields(file.read(length + padding)[:length])
            except IndexError:
                return


def commit_index(data: str) -> int:
    """Return the last Raft entry that the stopped member knows to be committed, or 0 without data."""
    # Each segment starts with a copy of the Raft state, but the last one may have been cut short.
    segments = sorted(glob.glob(f"{glob.escape(data)}/member/wal/*.wal"))[-2:]
    commit = 0
    for record in (record for path in segments for record in _records(path)):
        if record.get(1) == _STATE_RECORD:
            try:
                commit = max(commit, _fields(record[3])[3])
            except (IndexError, KeyError, TypeError):
                break
    return commit


def update_peer_urls(endpoints: list[str], addresses: dict[str, str]) -> list[str]:
    """Give the members their addresses, and return the names of those that vote."""

    def update(member: dict[str, Any], url: str) -> None:
        etcd_member.etcdctl_json(endpoints, "member", "update", f"{member['ID']:x}", f"--peer-urls={url}")
        member["peerURLs"] = [url]

    members = etcd_member.etcdctl_json(endpoints, "member", "list")["members"]
    for member in members:
        if member.get("name") not in addresses:
            continue
        port = member["peerURLs"][0].rpartition(":")[2]
        url = f"https://{etcd_member.bracket_ipv6(addresses[member['name']])}:{port}"
        if member["peerURLs"] == [url]:
            continue
        # etcd rejects a URL that is in use. The other member still takes part, through its own connections.
        for other in members:
            if other is not member and url in other["peerURLs"]:
                update(other, f"https://{other['ID']:x}.invalid:{port}")
        update(member, url)
    return [member["name"] for member in members if member.get("name") and not member.get("isLearner")]


def update(params: dict[str, Any]) -> dict[str, Any]:
    return {"voters": update_peer_urls(["https://127.0.0.1:2379"], params["addresses"])}


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Do the operation; check mode does nothing."""
    if check:
        return {"changed": False}
    operations = {"configure": configure, "probe": probe, "start": start, "stop": stop, "update": update}
    return {"changed": params["operation"] != "probe"} | operations[params["operation"]](params)
