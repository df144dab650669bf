"""Allocates a range of host UIDs and GIDs to each pod with ``hostUsers: false``.

The range is stored in ``pods/<uid>/userns`` and freed with the pod's directory. Ranges come from the
``kubelet`` user's entries in /etc/subuid and /etc/subgid, or else start one range length above 0. The module
is imported for the first such pod.

Source: kubernetes pkg/kubelet/userns/userns_manager.go, pkg/kubelet/kubelet_pods.go (getKubeletMappings).
"""

import contextlib
import os
import pwd
import shutil
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from control_plane.component_base import subprocesses
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

#: A range's length is a multiple of this, which covers all 16-bit file owners.
ID_RANGE_UNIT: Final = 65536
_INVALID_ID: Final = (1 << 32) - 1
_USER: Final = "kubelet"
_FILE: Final = "userns"

type Run = Callable[..., Awaitable[bytes]]


class UserNamespaceError(Exception):
    """A pod cannot have a user namespace."""


class _Mapping(msgspec.Struct, frozen=True, rename="camel"):
    host_id: int
    container_id: int
    length: int


class _MappingsFile(msgspec.Struct, frozen=True):
    uid_mappings: tuple[_Mapping] = msgspec.field(name="uidMappings")
    gid_mappings: tuple[_Mapping] = msgspec.field(name="gidMappings")


class UserNamespaces:
    """Allocates ranges of ``length`` IDs to pods."""

    def __init__(self, root_dir: str, length: int, max_pods: int, run: Run = subprocesses.run) -> None:
        self._pods_dir = os.path.join(root_dir, "pods")
        self._ids_per_pod, self._max_pods, self._run_command = length, max_pods, run
        self._id_range_starts: range | None = None

    async def get_or_allocate(self, uid: str) -> cri.UserNamespace:
        """Returns the pod's ID mapping, which is stable while its directory exists.

        Raises: UserNamespaceError.
        """
        if self._id_range_starts is None:
            self._id_range_starts = await self._available_id_ranges()
        try:
            first_id = self._read_first_id(uid)
            if first_id is None:
                in_use = {self._read_first_id(pod_uid) for pod_uid in os.listdir(self._pods_dir)}
                first_id = next((start for start in self._id_range_starts if start not in in_use), None)
                if first_id is None:
                    raise UserNamespaceError("could not find an empty slot to allocate a user namespace")
                self._write_mapping(uid, first_id)
        except OSError as error:
            raise UserNamespaceError(f"create user namespace: {error}") from error
        mapping = cri.IDMapping(host_id=first_id, container_id=0, length=self._ids_per_pod)
        return cri.UserNamespace(mode=cri.POD, uids=[mapping], gids=[mapping])

    def _read_first_id(self, uid: str) -> int | None:
        """The first id of a pod's range. Raises OSError, UserNamespaceError."""
        path = os.path.join(self._pods_dir, uid, _FILE)
        try:
            with open(path, "rb") as stream:
                recorded_mappings = msgspec.json.decode(stream.read(), type=_MappingsFile)
        except FileNotFoundError, NotADirectoryError:
            return None
        except msgspec.DecodeError as error:
            text = f"{path}: invalid user namespace mappings file: {error}; delete the pod with UID {uid}"
            raise UserNamespaceError(text) from error
        [mapping] = recorded_mappings.uid_mappings
        if (
            recorded_mappings.gid_mappings != recorded_mappings.uid_mappings
            or mapping.container_id
            or mapping.length != self._ids_per_pod
        ):
            raise UserNamespaceError(
                f"{path}: not a range of {self._ids_per_pod} ids, as userNamespaces.idsPerPod requires; "
                "drain the node before you change that setting"
            )
        return mapping.host_id

    def _write_mapping(self, uid: str, first_id: int) -> None:
        mappings = (_Mapping(first_id, 0, self._ids_per_pod),)
        path = os.path.join(self._pods_dir, uid, _FILE)
        atomic_write.write(path, msgspec.json.encode(_MappingsFile(mappings, mappings)))

    async def _available_id_ranges(self) -> range:
        """Returns the first ID of each possible range.

        Raises: UserNamespaceError.
        """
        text = await self._query_subordinate_ids()
        if not text:
            # Terminating and static pods can exceed maxPods. The last range would include the invalid ID -1.
            return range(self._ids_per_pod, (1 << 32) - self._ids_per_pod, self._ids_per_pod)
        return split_id_ranges(text, self._ids_per_pod, self._max_pods)

    async def _query_subordinate_ids(self) -> str:
        """Returns the ``kubelet`` user's subordinate IDs from getsubids, or an empty string."""
        with contextlib.suppress(KeyError):
            pwd.getpwnam(_USER)
            if shutil.which("getsubids"):
                try:
                    uids, gids = [
                        (await self._run_command("getsubids", *option, _USER)).decode()
                        for option in ((), ("-g",))
                    ]
                except subprocesses.CommandError as error:
                    raise UserNamespaceError(f"cannot read the ids of user {_USER}: {error}") from error
                if uids != gids:
                    raise UserNamespaceError(
                        f"user {_USER} has different subuids and subgids: {uids.strip()!r}, {gids.strip()!r}"
                    )
                return uids
        return ""


def split_id_ranges(text: str, length: int, max_pods: int) -> range:
    """Splits getsubids output, such as ``0: kubelet 65536 7208960``, into per-pod ranges.

    Raises: UserNamespaceError.
    """
    lines = text.split("\n")
    fields = lines[0].split()
    if len([line for line in lines if line.strip()]) != 1 or len(fields) != 4:
        raise UserNamespaceError(f"user {_USER} must have one range of subordinate ids, got {text.strip()!r}")
    first_id, count = int(fields[2]), int(fields[3])
    problem = ""
    if first_id % length or first_id < length:
        problem = f"must begin at a multiple of {length}, not at {first_id}"
    elif count % length:
        problem = f"must be a multiple of {length} long, not {count}"
    elif first_id + count > _INVALID_ID:
        problem = f"must end below {_INVALID_ID}, which the kernel cannot map"
    elif count // length < max_pods:
        problem = f"are not enough for {max_pods} pods: {count}"
    if problem:
        raise UserNamespaceError(f"subordinate ids of user {_USER} {problem}")
    return range(first_id, first_id + count, length)
