"""Removes duplicate owner references from written objects.

Source: k8s.io/apiserver/pkg/endpoints/handlers/{create,rest}.go (dedupOwnerReferencesAndAddWarning).
"""

from control_plane.api.meta import Object

_WARNING = (
    ".metadata.ownerReferences contains duplicate entries{}; API server dedups owner references in 1.20+, "
    "and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}"
)


def dedup_owner_references(obj: Object, warnings: list[str], *, after_admission: bool = False) -> None:
    """Removes duplicates in place and appends upstream's warning."""
    metadata: Object | None = obj.get("metadata")
    references = metadata.get("ownerReferences") if metadata else None
    if metadata is None or not references or len(references) == 1:
        return
    seen: set[frozenset[tuple[str, object]]] = set()
    unique_owners: list[Object] = []
    duplicate_uids: list[str] = []
    for reference in references:
        fields = frozenset(reference.items())
        if fields in seen:
            duplicate_uids.append(reference.get("uid") or "")
        else:
            seen.add(fields)
            unique_owners.append(reference)
    if duplicate_uids:
        metadata["ownerReferences"] = unique_owners
        uids = ", ".join(duplicate_uids)
        phase = " after mutating admission happens" if after_admission else ""
        warnings.append(_WARNING.format(phase, uids))
