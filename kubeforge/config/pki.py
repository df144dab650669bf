"""The `pki` setting: the key algorithm and the lifetimes of certificates."""

import datetime
from typing import Literal

import msgspec

Algorithm = Literal["ecdsa-p256", "ecdsa-p384", "rsa-2048", "rsa-3072", "rsa-4096"]


class PkiSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Key algorithm and lifetimes. A certificate is reissued within `renew_before` of its expiry."""

    algorithm: Algorithm = "ecdsa-p256"
    """The algorithm for new keys."""
    ca_lifetime: datetime.timedelta = datetime.timedelta(days=3650)
    """The lifetime of the CAs, which the first `up` creates."""
    leaf_lifetime: datetime.timedelta = datetime.timedelta(days=365)
    """The lifetime of all other certificates."""
    renew_before: datetime.timedelta = datetime.timedelta(days=30)
    """A certificate is renewed this long before it expires."""
