"""Records which credentials pulled each image, to control access to images already on the node.

    image_manager/pulling/sha256-<hash of the image name>   exists during a pull
    image_manager/pulled/sha256-<hash of the image ID>      the credentials used, per repository

Names come from pod specs and IDs from the runtime. An image without a record counts as preloaded.

Source: KEP-2535, kubernetes pkg/kubelet/images/pullmanager (image_pull_manager.go, fs_pullrecords.go).
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from datetime import datetime
from typing import Final, Literal, TypeVar

import msgspec

from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import credential_verification, registry_credentials

log = logging.getLogger(__name__)

_PREFIX: Final = "sha256-"
#: Equivalent Secrets are added to a record only up to this count.
_ENOUGH: Final = 100

_Version = Literal["kubelet.config.k8s.io/v1beta1", "kubelet.config.k8s.io/v1alpha1"]
_VERSION: Final[_Version] = "kubelet.config.k8s.io/v1beta1"


class Account(msgspec.Struct, frozen=True, order=True, rename="camel"):
    """Identifies a ServiceAccount in a pull record."""

    uid: str
    namespace: str
    name: str

    @property
    def place(self) -> tuple[str, str, str]:
        return self.namespace, self.name, self.uid


class Secret(Account, frozen=True, order=True, rename="camel"):
    """Identifies a pull secret and the hash of its credentials."""

    credential_hash: str = ""


class Access(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """Upstream's ImagePullCredentials: who pulled from one repository."""

    kubernetes_secrets: tuple[Secret, ...] = ()
    kubernetes_service_accounts: tuple[Account, ...] = ()
    node_pods_accessible: bool = False


class ImagePullIntent(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Marks a pull that has started and has no recorded result yet."""

    kind: Literal["ImagePullIntent"]
    api_version: _Version
    image: str


class ImagePulledRecord(
    msgspec.Struct, frozen=True, omit_defaults=True, rename="camel", forbid_unknown_fields=True
):
    """The credentials that have pulled an image, by repository."""

    kind: Literal["ImagePulledRecord"]
    api_version: _Version
    last_updated_time: datetime
    image_ref: str
    credential_mapping: dict[str, Access] = {}


_Record = TypeVar("_Record", ImagePullIntent, ImagePulledRecord)


def access_of(login: registry_credentials.RegistryCredentials | None) -> Access:
    """Returns the access that a successful pull with these credentials proves."""
    if login is None or login.origin is None:
        return Access(node_pods_accessible=True)
    origin = login.origin
    if origin.kind == "ServiceAccount":
        return Access(kubernetes_service_accounts=(Account(origin.uid, origin.namespace, origin.name),))
    return Access(kubernetes_secrets=(Secret(origin.uid, origin.namespace, origin.name, login.digest),))


def merge(known: Access, new: Access) -> Access:
    """Merges two entries, keeping the newest version of each Secret and ServiceAccount."""
    if known.node_pods_accessible or new.node_pods_accessible:
        return Access(node_pods_accessible=True)
    secrets = {one.place: one for one in (*known.kubernetes_secrets, *new.kubernetes_secrets)}
    accounts = {
        one.place: one for one in (*known.kubernetes_service_accounts, *new.kubernetes_service_accounts)
    }
    return Access(
        tuple(secrets[place] for place in sorted(secrets)),
        tuple(accounts[place] for place in sorted(accounts)),
    )


def _is_equivalent(secret: Secret, known: Secret) -> bool:
    """Whether these are the same credentials, or the same Secret after a rotation."""
    same = known.credential_hash and known.credential_hash == secret.credential_hash
    return bool(same) or secret.place == known.place


class PullRecords:
    """Stores pull records below the kubelet's ``root``. ``image`` is always a name and
    ``reference`` an ID.
    """

    def __init__(self, root: str, clock: Clock, verify: credential_verification.Verify) -> None:
        self._pulling = os.path.join(root, "image_manager", "pulling")
        self._pulled = os.path.join(root, "image_manager", "pulled")
        self._clock = clock
        self._verify = verify
        self._intents: Counter[str] = Counter()

    # ---- pulls
    def begin(self, image: str) -> None:
        """Records the intent to pull.

        Raises: OSError, in which case the image must not be pulled.
        """
        _write(_path(self._pulling, image), ImagePullIntent("ImagePullIntent", _VERSION, image))
        self._intents[image] += 1

    def end(
        self, image: str, reference: str = "", login: registry_credentials.RegistryCredentials | None = None
    ) -> None:
        """Records a pull's result. ``reference`` is the image ID, or empty after a failure."""
        if reference:
            try:
                self._note(image, reference, access_of(login))
            except OSError as error:
                # Keep the intent, so that the image does not count as preloaded.
                log.warning("cannot record the pull of %s: %s", image, error)
                return
        self._intents[image] -= 1
        if self._intents[image] <= 0:
            del self._intents[image]
            _remove(_path(self._pulling, image))

    async def recover(self, list_images: Callable[[], Awaitable[Sequence[cri.Image]]]) -> None:
        """Converts leftover intents of successful pulls into records without credentials."""
        begun = {
            registry_credentials.full_name(one.image): one.image
            for one in _read_all(self._pulling, ImagePullIntent)
        }
        if not begun:
            return
        try:
            for image in await list_images():
                for name in begun.keys() & {*image.repo_tags, *image.repo_digests}:
                    self._note(begun[name], image.id, None)
                    _remove(_path(self._pulling, begun[name]))
        except (client.RuntimeCallError, OSError) as error:
            # The intents remain, and still mark these images as pulled by the kubelet.
            log.warning("earlier pulls of images are not recorded: %s", error)

    def _note(self, image: str, reference: str, access: Access | None) -> None:
        """Updates a record. Without ``access``, it only marks the image as pulled by the kubelet.

        Raises: OSError.
        """
        try:
            known = _read(_path(self._pulled, reference), ImagePulledRecord)
        except msgspec.DecodeError as error:
            log.warning("rewriting the pull record of %s: %s", image, error)
            known = None
        mapping = dict(known.credential_mapping) if known is not None else {}
        if access is not None:
            repository = registry_credentials.repository(image)
            mapping[repository] = merge(mapping.get(repository, Access()), access)
        if known is None or mapping != known.credential_mapping:
            now = self._clock.now().replace(microsecond=0)
            record = ImagePulledRecord("ImagePulledRecord", _VERSION, now, reference, mapping)
            _write(_path(self._pulled, reference), record)

    # ---- queries
    async def may_use(
        self,
        image: str,
        reference: str,
        logins: Callable[[], Awaitable[Sequence[registry_credentials.RegistryCredentials]]],
    ) -> bool:
        """Whether a pod may use a present image. ``logins`` fetches the pod's credentials only if needed."""
        try:
            record = _read(_path(self._pulled, reference), ImagePulledRecord)
            ours = record is not None or self._intents[image] > 0
            ours = ours or _read(_path(self._pulling, image), ImagePullIntent) is not None
        except (OSError, msgspec.DecodeError) as error:
            log.warning("cannot read the pull record of %s: %s", image, error)
            return False
        if not self._verify(image, ours):
            return True
        known = (
            record.credential_mapping.get(registry_credentials.repository(image))
            if record is not None
            else None
        )
        if known is None or known == Access():
            return False
        if known.node_pods_accessible:
            return True
        for own in [access_of(login) for login in await logins() if login.origin is not None]:
            if set(own.kubernetes_service_accounts) & set(known.kubernetes_service_accounts):
                return True
            for secret in own.kubernetes_secrets:
                if any(_is_equivalent(secret, other) for other in known.kubernetes_secrets):
                    if len(known.kubernetes_secrets) < _ENOUGH:
                        with contextlib.suppress(OSError):
                            self._note(image, reference, own)
                    return True
        return False

    def prune(self, present: Collection[str], until: datetime) -> None:
        """Removes records older than ``until`` whose image ID is not in ``present``."""
        for record in _read_all(self._pulled, ImagePulledRecord):
            if record.image_ref not in present and record.last_updated_time < until:
                _remove(_path(self._pulled, record.image_ref))


# ---- files
def _path(folder: str, key: str) -> str:
    return os.path.join(folder, _PREFIX + hashlib.sha256(key.encode()).hexdigest())


def _write(path: str, record: ImagePullIntent | ImagePulledRecord) -> None:
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    atomic_write.write(path, msgspec.json.encode(record) + b"\n")


def _remove(path: str) -> None:
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        log.warning("cannot delete an image pull record: %s", error)


def _read(path: str, kind: type[_Record]) -> _Record | None:
    """Reads a record, or returns None if it does not exist.

    Raises: OSError, DecodeError.
    """
    try:
        with open(path, "rb") as stream:
            return msgspec.json.decode(stream.read(), type=kind)
    except FileNotFoundError:
        return None


def _read_all(folder: str, kind: type[_Record]) -> Iterator[_Record]:
    """Yields the readable records in a directory."""
    for name in sorted(os.listdir(folder)) if os.path.isdir(folder) else ():
        if name.startswith(_PREFIX) and not name.endswith(".tmp"):
            try:
                record = _read(os.path.join(folder, name), kind)
            except (OSError, msgspec.DecodeError) as error:
                log.warning("ignoring an image pull record: %s", error)
                continue
            if record is not None:
                yield record
