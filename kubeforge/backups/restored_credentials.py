"""Keeps a restore from bringing back the credentials that were revoked since the backup; pure.

A user's token is revoked by deleting its record, which any administrator can do through the API. Only the
cluster's present data shows which are left, so without that data no token is restored. The changes are part
of the restored data, so no API server ever sees the old records.
"""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from control_plane.api import certificate_names, legacy_tokens, meta, node_credentials
from control_plane.api.meta import Object
from control_plane.lib.datastore_files import entries, keys
from kubeforge.backups import restored_access, restored_objects
from kubeforge.backups.carry import datasets

_USERS: Final = f"{restored_access.CONFIG_MAPS}kubeforge-user-"
_TRUSTED_CAS: Final = f"{restored_access.CONFIG_MAPS}extension-apiserver-authentication"
_ROLE_BINDINGS: Final = "/registry/rolebindings/"
_CSRS: Final = "/registry/certificatesigningrequests/"
_MAX_NAMED_USERS: Final = 20


class Present(msgspec.Struct, frozen=True):
    """The cluster's entries that decide about access, as they are stored. Some may be undecryptable."""

    values: Mapping[str, bytes]
    ciphers: keys.Keys

    def get(self, key: str) -> Object | None:
        plaintext = self.ciphers.decrypt(key, self.values[key]) if key in self.values else None
        return entries.decode(plaintext) if plaintext else None

    def revocations(self) -> dict[str, node_credentials.Revocation]:
        record = self.get(restored_access.REVOCATIONS_KEY) or {}
        return node_credentials.parse_revocations(record.get("data") or {})


def read_present(stored: entries.Entries | None, ciphers: keys.Keys) -> Present:
    """Read the cluster's present data. If it is lost or damaged, the result is empty."""
    values = {}
    try:
        for key, value in stored or ():
            if key.startswith(_USERS) or key in (_TRUSTED_CAS, restored_access.REVOCATIONS_KEY):
                if plaintext := ciphers.decrypt(key, value):
                    entries.decode(plaintext)
                values[key] = value
            elif key.startswith(restored_access.SECRETS) and _is_invalid_token(ciphers.decrypt(key, value)):
                values[key] = value
    except Exception:  # The restore is the way out of that. `carry.decide` reports the error.
        values = {}
    return Present(values, ciphers)


def _is_invalid_token(plaintext: bytes | None) -> bool:
    """Return whether a Secret has a service account token that the controller manager has invalidated."""
    if not plaintext or legacy_tokens.INVALID_SINCE.encode() not in plaintext:
        return False
    return legacy_tokens.INVALID_SINCE in (entries.decode(plaintext)["metadata"].get("labels") or {})


def withhold_revoked(
    saved: entries.Entries,
    adaptation: restored_objects.Adaptation,
    target: restored_objects.Cluster,
    present: Present,
) -> restored_objects.Adaptation:
    """Return `adaptation` with the changes that keep revoked credentials invalid."""
    backup = datasets.Dataset(saved, target.keys, adaptation.changes)
    backup.load(lambda key: key.startswith((_USERS, _CSRS, restored_access.REVOCATIONS_KEY)))
    changes, notes, users = dict(adaptation.changes), list(adaptation.notes), set[str]()
    for key in sorted(backup.all_keys):
        record, live = backup.objects.get(key), present.values.get(key)
        if key.startswith(_USERS):
            # A certificate works without its record, which only shows that it exists, and its role.
            if (data := (record or {}).get("data") or {}).get("type") == "certificate":
                if data.get("role") and not ((present.get(key) or {}).get("data") or {}).get("role"):
                    changes[f"{_ROLE_BINDINGS}{data.get('namespace')}/{key.rpartition('/')[2]}"] = None
                    changes |= {key: live} if live else {}
                    users |= set() if live else {str(data.get("user"))}
                continue
            if not (record and meta.uid_of(record) == meta.uid_of(present.get(key) or {})):
                changes[key] = live
            if not live:
                users.add(str(((record or {}).get("data") or {}).get("user") or "unknown users"))
        elif key == _TRUSTED_CAS or (live and key.startswith(restored_access.SECRETS)):
            # API servers only add CAs to that list, so one that was rotated out would be trusted again.
            changes[key] = live
    changes |= dict.fromkeys(_open_requests_of_revoked_nodes(backup, target))
    key = restored_access.REVOCATIONS_KEY
    if key in present.values and key not in backup.objects:  # ConfigMaps cannot be decrypted here.
        changes[key] = present.values[key]
        notes = [note for note in notes if note != restored_access.UNWRITTEN_REVOCATIONS]
    if users:
        names = ", ".join(sorted(users)[:_MAX_NAMED_USERS]) + ", ..." * (len(users) > _MAX_NAMED_USERS)
        notes.append(
            f"kubeconfigs of {names} are not restored, because they are revoked or expired, or the cluster's "
            "data that would show it is lost; issue new ones with: kubeforge kubeconfig --user NAME"
        )
    return msgspec.structs.replace(adaptation, changes=changes, notes=tuple(notes))


def _open_requests_of_revoked_nodes(
    backup: datasets.Dataset, target: restored_objects.Cluster
) -> Iterator[str]:
    """Signing one would give an old machine a certificate that is newer than its revocation."""
    for key, csr in backup.below(_CSRS).items():
        try:
            subject = certificate_names.identity_of(certificate_names.parse_csr(csr["spec"]))
        except ValueError:
            continue  # No signer accepts such a request.
        node = node_credentials.node_of(subject.common_name, subject.organizations)
        if node in target.revocations and not (csr.get("status") or {}).get("certificate"):
            yield key
