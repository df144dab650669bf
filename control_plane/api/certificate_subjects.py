"""Reads the user and groups from the subject of a certificate or certificate signing request (CSR).

Admission, the CSR approver, the signer and every authenticator use this one function. If they read subjects
separately, a requester could show one name to the approver and another to the authenticator, so a subject
that can be read in two ways is rejected.

This module does not import ``cryptography``, which the kubelet does not load. ``certificate_names`` has the
adapter for that library's types.

Source: k8s.io/apiserver/pkg/authentication/request/x509/x509.go (CommonNameUserConversion).
"""

from collections.abc import Iterable

import msgspec

COMMON_NAME = "2.5.4.3"
ORGANIZATION = "2.5.4.10"
#: The attribute that carries a user's UID.
UID = "1.3.6.1.4.1.57683.2"
#: Python's ``ssl`` reports these attributes by name, and unknown ones by OID.
_OIDS = {"commonName": COMMON_NAME, "organizationName": ORGANIZATION}


class AmbiguousSubject(ValueError):
    """Different programs could read different users or groups from the subject."""


class Identity(msgspec.Struct, frozen=True):
    """The user (``common_name``), the groups (``organizations``) and the UID. Missing values are empty."""

    common_name: str
    organizations: tuple[str, ...]
    uid: str


def parse_identity(attributes: Iterable[tuple[str, object]]) -> Identity:
    """Parses a subject given as pairs of attribute (dotted OID or OpenSSL's long name) and value.

    Raises:
        AmbiguousSubject: it has several common names or UIDs, or a value that is not plain text.
    """
    values_by_oid: dict[str, list[str]] = {COMMON_NAME: [], ORGANIZATION: [], UID: []}
    for attribute, value in attributes:
        values = values_by_oid.get(_OIDS.get(attribute, attribute))
        if values is None:
            continue
        # C programs stop at a NUL, and a line break ends an HTTP header.
        if not isinstance(value, str) or any(character < " " for character in value):
            raise AmbiguousSubject(f"subject has a control character or binary data in {value!r}")
        values.append(value)
    names, uids = values_by_oid[COMMON_NAME], values_by_oid[UID]
    if len(names) > 1:
        raise AmbiguousSubject(f"expected 1 common name, but found multiple: {names}")
    if len(uids) > 1:
        raise AmbiguousSubject(f"expected 1 UID, but found multiple: {uids}")
    return Identity(names[0] if names else "", tuple(values_by_oid[ORGANIZATION]), uids[0] if uids else "")
