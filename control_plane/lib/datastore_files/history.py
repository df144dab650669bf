"""Tells datastores apart. One that was lost and started empty has another history; a restored one has not."""

import hashlib
from pathlib import Path
from typing import Final, NamedTuple

from control_plane.lib.datastore_files import encryption_at_rest, entries

_FIRST_OBJECT: Final = "/namespaces/kube-system"


class History(NamedTuple):
    """A datastore's ID, and when it was created in RFC 3339 if that is known."""

    id: str
    created: str = ""


def read(file: Path) -> History:
    """Derives the history from the namespace that a datastore gets first, and that cannot be deleted.

    Raises: entries.Damaged; OSError.
    """
    value = b""
    with entries.open_datastore(file) as stored:
        for key, data in stored:
            # Only the configurable prefix comes before it.
            if key.endswith(_FIRST_OBJECT) and key.count("/") <= 3:
                value = data
    created = ""
    if value and not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
        metadata = entries.decode(value).get("metadata") or {}
        value, created = str(metadata.get("uid")).encode(), metadata.get("creationTimestamp") or ""
    return History(hashlib.sha256(value).hexdigest()[:16], created)
