"""The rules that keep clients from forging the headers that backends trust a proxy for; pure.

CGI, WSGI, Rack and PHP read ``X_Real_IP`` as ``X-Real-IP``, and PHP also ``X.Real.IP``.
"""

import itertools
import re
import shlex
from collections.abc import Iterator

#: Lower-case names that are never passed on from a client. The gateway sets some of them itself.
_TRUSTED_HEADERS = (
    "client-cert",
    "client-cert-chain",
    "forwarded",
    "front-end-https",
    "proxy",  # CGI programs read it as HTTP_PROXY (httpoxy).
    "ssl-client-cert",
    "ssl-client-issuer-dn",
    "ssl-client-subject-dn",
    "ssl-client-verify",
    "x-forwarded-client-cert",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-original-forwarded-for",
    "x-real-ip",
    "x-scheme",
    "x-url-scheme",
)
_MAX_HYPHENS = 3
_SEPARATOR = "[^a-z0-9,]"
#: NGINX drops headers whose names have any of the punctuation that HTTP allows. Underscores are separate.
PUNCTUATION_RULES = tuple(f"http-request del-header {shlex.quote(sign)} -m sub" for sign in "!#$%&'*+.^`|~")


def underscore_spellings(name: str) -> list[str]:
    """Returns the arguments of the ``del-header`` rules for a name's spellings with underscores."""
    first_word, *words = re.split("[-_.]", name)
    if len(words) > _MAX_HYPHENS:
        spellings = ["-".join((first_word, *words)), "_ -m sub"]
    else:
        separators = itertools.product("-_", repeat=len(words))
        spellings = [first_word + "".join(map(str.__add__, joiners, words)) for joiners in separators]
    return [spelling for spelling in spellings if spelling != name]


def removal_rules(name: str) -> Iterator[str]:
    """Yields the rules that remove a header and its usual spellings, and reject a request with another."""
    for spelling in (name, *underscore_spellings(name)):
        yield f"http-request del-header {spelling}"
    if (pattern := re.sub("[-_.]", _SEPARATOR, name)) != name:
        yield f"http-request return status 400 if {{ req.hdr_names -m reg -i '(^|,){pattern}(,|$)' }}"


def sanitizing_rules(scheme: str, port: int) -> Iterator[str]:
    """Yields the frontend's rules. Other spellings are removed with a few prefixes, or else rejected."""
    pattern = f"(^|,)({'|'.join(name.replace('-', _SEPARATOR) for name in _TRUSTED_HEADERS)})(,|$)"
    is_forged = "{ var(txn.forged) -m found }"
    yield f"acl has_trusted req.hdr_names -m reg -i '{pattern}'"
    yield "http-request set-var(txn.forged) bool(1) if has_trusted"
    prefixes = dict.fromkeys("-".join(name.split("-")[:2]) for name in _TRUSTED_HEADERS if "-" in name)
    prefix_matches = [f"{prefix.replace('-', '_')} -m beg" for prefix in prefixes]
    for name in (*_TRUSTED_HEADERS, *prefix_matches, "x-forwarded_ -m beg", "x-real_ip"):
        yield f"http-request del-header {name} if {is_forged}"
    yield f"http-request return status 400 if {is_forged} has_trusted"
    for name, value in (
        ("X-Forwarded-For", "%[src]"),
        ("X-Real-IP", "%[src]"),
        ("X-Forwarded-Host", "%[req.fhdr(host)]"),
        ("X-Forwarded-Proto", scheme),
        ("X-Forwarded-Scheme", scheme),
        ("X-Scheme", scheme),
        ("X-Forwarded-Port", port),
    ):
        yield f"http-request set-header {name} {value}"
