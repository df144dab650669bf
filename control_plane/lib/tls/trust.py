"""Whom a client of TLS believes: the same on every Python."""

from __future__ import annotations

import ssl


def context(*, cafile: str | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """For servers of these authorities; without any, of the machine's. Raises: OSError.

    Python 3.13 and later refuse what Go's programs take, an authority of `openssl req -x509` for instance,
    which does not say what its key is for.
    """
    made = ssl.create_default_context(cafile=cafile, cadata=cadata)  # noqa: TID251
    made.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return made
