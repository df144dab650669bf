"""Prints a new default certificate and key, for hosts that have no certificate.

It is a separate program so that a gateway without certificates does not keep 10 MiB of libraries loaded.
"""

import datetime
import sys

from control_plane.lib.tls import certificates

_LIFETIME = datetime.timedelta(days=3650)


def main() -> None:
    now = datetime.datetime.now(datetime.UTC)
    pair = certificates.create_ca("kubeforge.invalid", "ecdsa-p256", _LIFETIME, now).pair
    sys.stdout.buffer.write(pair.certificate + pair.key)


if __name__ == "__main__":
    main()
