"""Maps the IANA cipher suite names in flags to OpenSSL's names.

Source: k8s.io/component-base/cli/flag/ciphersuites_flag.go.
"""

import logging
from collections.abc import Iterable

from control_plane.component_base.flags import UsageError

log = logging.getLogger(__name__)

#: IANA names (the flag's) to OpenSSL's, strong ones only; TLS 1.3 suites are not configurable, as in Go.
CIPHER_SUITES = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
}
#: The default on all ports except the API server's. Clients have supported these for ten years.
GCM_SUITES = tuple(name for name in CIPHER_SUITES if "_GCM_" in name)
#: Suites that Go supports but discourages. They are used only on request. RC4 and 3DES are unavailable.
INSECURE_SUITES = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
}
#: In Go's order. OpenSSL begins with the second, which takes longer for each byte.
TLS13_SUITES = "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"
_TLS13 = set(TLS13_SUITES.split(":"))


def openssl_ciphers(names: Iterable[str]) -> str:
    """OpenSSL's cipher string for the flag's value. Raises ``UsageError`` for names it does not know."""
    openssl_names: list[str] = []
    for name in names:
        if name in _TLS13:
            continue
        suite = CIPHER_SUITES.get(name) or INSECURE_SUITES.get(name)
        if suite is None:
            raise UsageError(f"--tls-cipher-suites: cipher suite {name} not supported or doesn't exist")
        if name in INSECURE_SUITES:
            log.warning("Use of insecure cipher '%s' detected.", name)
        openssl_names.append(suite)
    return ":".join(dict.fromkeys(openssl_names or CIPHER_SUITES.values()))
