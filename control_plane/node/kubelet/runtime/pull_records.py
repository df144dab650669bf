"""Records which credentials pulled each image, to control access to images already on the node.

    image_manager/pulling/sha256-<hash of the image name>   exists during a pull
    image_manager/pulled/sha256-<hash of the image ID>      the credentials used, per repository

Names come from pod specs and IDs from the runtime. An image without a record counts as preloaded.
Unlike in upstream, so does a repository under which the runtime has a pulled image without any pull from it.

Source: KEP-2535, kubernetes pkg/kubelet/images/pullmanager (image_pull_manager.go, fs_pullrecords.go).
"""

import contextlib
import hashlib
import logging
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from datetime import datetime
from typing import Final, Literal

import msgspec

from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import credential_verification, registry_credentials

log = logging.getLogger(__name__)

_PREFIX: Final = "sha256-"
#: Equivalent Secrets are added to a record only up to this count.
_MAX_SECRETS_PER_RECORD: Final = 100
#: Stands for pulls whose repositories a record has lost, so that none of the image's names looks preloaded.
_UNKNOWN_REPOSITORY: Final = "unknown.invalid/unknown"

type _Version = Literal["kubelet.config.k8s.io/v1beta1", "kubelet.config.k8s.io/v1alpha1"]
_VERSION: Final[_Version] = "kubelet.config.k8s.io/v1beta1"


class Account(msgspec.Struct, frozen=True, order=True, rename="camel"):
    """Identifies a ServiceAccount in a pull record."""

    uid: str
    namespace: str
    name: str

    @property
    def identity(self) -> tuple[str, str, str]:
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


def access_from_credentials(credential: registry_credentials.RegistryCredentials | None) -> Access:
    """Returns the access that a successful pull with these credentials proves."""
    if credential is None or credential.origin is None:
        return Access(node_pods_accessible=True)
    origin = credential.origin
    if origin.kind == "ServiceAccount":
        return Access(kubernetes_service_accounts=(Account(origin.uid, origin.namespace, origin.name),))
    return Access(
        kubernetes_secrets=(Secret(origin.uid, origin.namespace, origin.name, credential.credential_hash),)
    )


def merge_access(existing: Access, new: Access) -> Access:
    """Merges two entries, keeping the newest version of each Secret and ServiceAccount."""
    if existing.node_pods_accessible or new.node_pods_accessible:
        return Access(node_pods_accessible=True)
    secrets = {item.identity: item for item in (*existing.kubernetes_secrets, *new.kubernetes_secrets)}
    accounts = {
        item.identity: item
        for item in (*existing.kubernetes_service_accounts, *new.kubernetes_service_accounts)
    }
    return Access(
        tuple(secrets[key] for key in sorted(secrets)),
        tuple(accounts[key] for key in sorted(accounts)),
    )


def _is_equivalent(secret: Secret, recorded_secret: Secret) -> bool:
    """Whether these are the same credentials, or the same Secret after a rotation."""
    same_hash = recorded_secret.credential_hash and recorded_secret.credential_hash == secret.credential_hash
    return bool(same_hash) or secret.identity == recorded_secret.identity


class PullRecords:
    """Stores pull records below the kubelet's ``root``. ``image`` is always a name and
    ``reference`` an ID.
    """

    def __init__(self, root: str, clock: Clock, verify: credential_verification.Verify) -> None:
        self._intents_directory = os.path.join(root, "image_manager", "pulling")
        self._records_directory = os.path.join(root, "image_manager", "pulled")
        self._clock = clock
        self._needs_verification = verify
        self._pull_intent_counts: Counter[str] = Counter()

    # ---- pulls
    def record_pull_intent(self, image: str) -> None:
        """Records the intent to pull.

        Raises: OSError, in which case the image must not be pulled.
        """
        _write_record(
            _record_path(self._intents_directory, image), ImagePullIntent("ImagePullIntent", _VERSION, image)
        )
        self._pull_intent_counts[image] += 1

    def record_pull_result(
        self,
        image: str,
        reference: str = "",
        credential: registry_credentials.RegistryCredentials | None = None,
    ) -> None:
        """Records a pull's result. ``reference`` is the image ID, or empty after a failure."""
        if reference:
            try:
                self._update_record(image, reference, access_from_credentials(credential))
            except OSError as error:
                # Keep the intent, so that the image does not count as preloaded.
                log.warning("cannot record the pull of %s: %s", image, error)
                return
        self._pull_intent_counts[image] -= 1
        if self._pull_intent_counts[image] <= 0:
            del self._pull_intent_counts[image]
            _remove_record(_record_path(self._intents_directory, image))

    async def recover_intents(self, list_images: Callable[[], Awaitable[Sequence[cri.Image]]]) -> None:
        """Converts leftover intents of successful pulls into records without credentials."""
        pending_images = {
            registry_credentials.qualified_image_name(intent.image): intent.image
            for intent in _read_all_records(self._intents_directory, ImagePullIntent)
        }
        if not pending_images:
            return
        try:
            for image in await list_images():
                for name in pending_images.keys() & {*image.repo_tags, *image.repo_digests}:
                    self._update_record(pending_images[name], image.id, None)
                    _remove_record(_record_path(self._intents_directory, pending_images[name]))
        except (client.RuntimeCallError, OSError) as error:
            # The intents remain, and still mark these images as pulled by the kubelet.
            log.warning("earlier pulls of images are not recorded: %s", error)

    def _update_record(self, image: str, reference: str, image_access: Access | None) -> None:
        """Updates a record. Without ``image_access``, it only marks the image as pulled by the kubelet.

        Raises: OSError.
        """
        try:
            existing_record = _read_record(
                _record_path(self._records_directory, reference), ImagePulledRecord
            )
        except msgspec.DecodeError as error:
            log.warning("rewriting the pull record of %s: %s", image, error)
            existing_record, mapping = None, {_UNKNOWN_REPOSITORY: Access()}
        else:
            mapping = {}
            if existing_record is not None:
                mapping = dict(existing_record.credential_mapping) or {_UNKNOWN_REPOSITORY: Access()}
        if image_access is not None:
            repository = registry_credentials.image_repository(image)
            mapping[repository] = merge_access(mapping.get(repository, Access()), image_access)
        elif mapping:
            mapping.setdefault(registry_credentials.untagged_name(image), Access())
        if existing_record is None or mapping != existing_record.credential_mapping:
            now = self._clock.now().replace(microsecond=0)
            record = ImagePulledRecord("ImagePulledRecord", _VERSION, now, reference, mapping)
            _write_record(_record_path(self._records_directory, reference), record)

    # ---- queries
    async def can_use_image(
        self,
        image: str,
        reference: str,
        get_credentials: Callable[[], Awaitable[Sequence[registry_credentials.RegistryCredentials]]],
        names: Collection[str] = (),
    ) -> bool:
        """Whether a pod may use a present image, which the runtime lists under ``names``.

        ``get_credentials`` is only called if needed.
        """
        try:
            record = _read_record(_record_path(self._records_directory, reference), ImagePulledRecord)
            pulled_by_kubelet = (
                (record is not None and not self._is_preloaded_name(image, record, names))
                or self._pull_intent_counts[image] > 0
                or (record is None and self._has_intent_for(names))
                or _read_record(_record_path(self._intents_directory, image), ImagePullIntent) is not None
            )
        except (OSError, msgspec.DecodeError) as error:
            log.warning("cannot read the pull record of %s: %s", image, error)
            return False
        if not self._needs_verification(image, pulled_by_kubelet):
            return True
        mapping = record.credential_mapping if record is not None else {}
        # Upstream's kubelet records a name as the pod spelled it.
        recorded_credentials = mapping.get(registry_credentials.image_repository(image)) or mapping.get(
            registry_credentials.untagged_name(image)
        )
        if recorded_credentials is None or recorded_credentials == Access():
            return False
        if recorded_credentials.node_pods_accessible:
            return True
        for pod_access in [
            access_from_credentials(credential)
            for credential in await get_credentials()
            if credential.origin is not None
        ]:
            if set(pod_access.kubernetes_service_accounts) & set(
                recorded_credentials.kubernetes_service_accounts
            ):
                return True
            for secret in pod_access.kubernetes_secrets:
                if any(
                    _is_equivalent(secret, recorded_secret)
                    for recorded_secret in recorded_credentials.kubernetes_secrets
                ):
                    if len(recorded_credentials.kubernetes_secrets) < _MAX_SECRETS_PER_RECORD:
                        with contextlib.suppress(OSError):
                            self._update_record(image, reference, pod_access)
                    return True
        return False

    def _has_intent_for(self, names: Collection[str]) -> bool:
        """Whether an unfinished pull explains one of an image's names. A pod can also name it by its ID."""
        qualified = registry_credentials.qualified_image_name
        return not set(map(qualified, names)).isdisjoint(map(qualified, self._pull_intent_counts))

    def _is_preloaded_name(self, image: str, record: ImagePulledRecord, names: Collection[str]) -> bool:
        """Whether a pulled image has this name from an import, and not from one of the pulls.

        That is only certain if each pull explains one of ``names``: CRI-O can resolve a short name to any
        registry.
        """
        repository = registry_credentials.image_repository
        present, pulled = set(map(repository, names)), set(map(repository, record.credential_mapping))
        if not pulled or not pulled <= present or repository(image) not in present - pulled:
            return False
        intents = _read_all_records(self._intents_directory, ImagePullIntent)
        return all(repository(intent.image) != repository(image) for intent in intents)

    def prune(self, image_ids: Collection[str], cutoff: datetime) -> None:
        """Removes records older than ``cutoff`` whose image ID is not in ``image_ids``."""
        for record in _read_all_records(self._records_directory, ImagePulledRecord):
            if record.image_ref not in image_ids and record.last_updated_time < cutoff:
                _remove_record(_record_path(self._records_directory, record.image_ref))


# ---- files
def _record_path(directory: str, key: str) -> str:
    return os.path.join(directory, _PREFIX + hashlib.sha256(key.encode()).hexdigest())


def _write_record(path: str, record: ImagePullIntent | ImagePulledRecord) -> None:
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    atomic_write.write(path, msgspec.json.encode(record) + b"\n")


def _remove_record(path: str) -> None:
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        log.warning("cannot delete an image pull record: %s", error)


def _read_record[Record: (ImagePullIntent, ImagePulledRecord)](
    path: str, record_type: type[Record]
) -> Record | None:
    """Reads a record, or returns None if it does not exist.

    Raises: OSError, DecodeError.
    """
    try:
        with open(path, "rb") as stream:
            return msgspec.json.decode(stream.read(), type=record_type)
    except FileNotFoundError:
        return None


def _read_all_records[Record: (ImagePullIntent, ImagePulledRecord)](
    directory: str, record_type: type[Record]
) -> Iterator[Record]:
    """Yields the readable records in a directory."""
    for name in sorted(os.listdir(directory)) if os.path.isdir(directory) else ():
        if name.startswith(_PREFIX) and not name.endswith(".tmp"):
            try:
                record = _read_record(os.path.join(directory, name), record_type)
            except (OSError, msgspec.DecodeError) as error:
                log.warning("ignoring an image pull record: %s", error)
                continue
            if record is not None:
                yield record
