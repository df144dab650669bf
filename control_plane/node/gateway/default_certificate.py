"""Prints a new certificate and its key, for those who ask for a host without one.

A program of its own: the libraries that it needs take 10 MiB, which a gateway without certificates need not
keep.
"""

from __future__ import annotations

import datetime
import sys

from control_plane.lib.tls import certificates

_LIFETIME = datetime.timedelta(days=3650)


def main() -> None:
    now = datetime.datetime.now(datetime.UTC)
    pair = certificates.make_authority("kubeforge.invalid", "ecdsa-p256", _LIFETIME, now).pair
    sys.stdout.buffer.write(pair.certificate + pair.key)


if __name__ == "__main__":
    main()
