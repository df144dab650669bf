"""The rules that give a request one host and one path, before anything is routed or checked; pure.

Applications differ in whether they decode a path, merge its slashes and drop its ``.`` segments, and some
depend on getting it as it was sent. A path is therefore forwarded unchanged, and refused unless both readings
lead to the same backend. Servlet containers such as Tomcat also drop the ``;parameters`` of each segment.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import quote, unquote_to_bytes

#: Marks the requests to ExternalName Services with the cluster that sent them.
LOOP_HEADER = "X-Kubeforge-Via"
#: The path has another spelling. ``txn.key`` then has the form that ``map_key`` returns.
HAS_KEY = "{ var(txn.key) -m found }"
#: The path has parameters. ``txn.bare`` then has the decoded path without them.
HAS_PARAMETERS = "{ var(txn.bare) -m found }"
#: Lists the backends that restrict access.
GUARDED_MAP = "guarded.map"

_HOST = r"""
acl has_host req.fhdr(host) -m found
acl is_host req.fhdr(host) -m reg '^([\w-][\w.-]*+|\[[0-9A-Fa-f:.]++\])(:[0-9]*+)?\z'
http-request return status 400 if has_host !is_host || !has_host !{ req.ver 1.0 }
http-request return status 400 if { req.fhdr(host) -m sub .. } || { req.fhdr_cnt(host) gt 1 }
http-request return status 400 if !{ url -m reg -i '^(/|https?://[^/?#@]++(/|\z))' }
http-request set-var(txn.host) req.fhdr(host),regsub(:[0-9]*$,),rtrim(.),lower
acl has_other_case_or_dot req.fhdr(host) -m reg '[A-Z]|\.(:|\z)'
http-request set-header Host '%[req.fhdr(host),lower,regsub([.]:,:),rtrim(.)]' if has_other_case_or_dot
http-request capture var(txn.host) len 100"""

_PATH = r"""
http-request set-var(txn.path) path
http-request set-var(txn.plain) path
http-request return status 403 if { path -m reg '#|%00|%(?![0-9A-Fa-f]{2})' }
http-request set-var(txn.plain) 'path,url_dec,regsub("/[.](?![^/])",/,g)' if { path -m sub % /. }
http-request set-var(txn.plain) var(txn.plain),regsub(/+,/,g) if { var(txn.plain) -m sub // }
http-request return status 403 if { var(txn.plain),concat(/) -m sub /./ /../ /..; }"""

_KEY = r"""
acl has_spellings path -m reg '[^\w/.~-]|//|/\.(/|\z)'
http-request set-var(txn.key) var(txn.plain),url_enc,regsub(%2F,/,g) if has_spellings
http-request return status 414 if has_spellings !{ var(txn.key) -m found }"""


def frontend_rules() -> list[str]:
    """Returns the rules that set ``txn.host``, ``txn.path``, the decoded ``txn.plain`` and ``txn.key``."""
    return (_HOST + _PATH + _KEY).strip().splitlines()


def path_rules() -> list[str]:
    """Returns the rules that check the path, and set ``txn.path`` and ``txn.plain`` from it."""
    return _PATH.strip().splitlines()


def map_key(path: str) -> str:
    """Returns the one form that all spellings of a percent-encoded path have in common."""
    return quote(re.sub(rb"/(?:\.?/|\.\Z)*", b"/", unquote_to_bytes(path)))


def map_lines(entries: Iterable[tuple[str, str, str]]) -> Iterator[str]:
    """Yields a map for ``txn.key`` from hosts, paths and targets. The plainest spelling of a path wins."""
    targets: dict[str, str] = {}
    for host, path, target in sorted(entries, key=lambda entry: len(entry[1])):
        targets.setdefault(host + map_key(path), target)
    return (f"{key} {target}" for key, target in reversed(targets.items()))


def same_backend_rules(host: str, exact: str, prefix: str, condition: str) -> Iterator[str]:
    """Yields the rules that refuse a path whose normal form leads elsewhere than ``txn.backend``.

    ``host`` is the variable that starts the keys of the maps ``exact`` and ``prefix``.
    """
    lookup, applies = f"http-request set-var(txn.to) var({host}),concat(,txn.key", f"{HAS_KEY} {condition}"
    yield f"{lookup}),map_str({exact}) if {applies}"
    yield f"{lookup},/),map_beg({prefix}) if {applies} !{{ var(txn.to) -m found }}"
    is_same = "{ var(txn.to),strcmp(txn.backend) eq 0 }"
    yield f"http-request return status 403 if {applies} has_backend !{is_same}"


def parameter_rules(exact: str, prefix: str, regex_lookups: Sequence[str]) -> Iterator[str]:
    """Yields the rules that keep a path's parameters from leading it past a backend that restricts access.

    ``exact`` and ``prefix`` are the Ingress maps. ``regex_lookups`` set ``txn.bare_to`` from ``txn.bare``.
    """
    strip = 'regsub(";[^/]*",,g),regsub("/[.](?![^/])",/,g),regsub(/+,/,g)'
    lookup = "http-request set-var(txn.bare_to) var(txn.site),concat(,txn.bare_key"
    lookups = (
        f"http-request set-var(txn.bare_key) var(txn.bare),url_enc,regsub(%2F,/,g) if {HAS_PARAMETERS}",
        f"{lookup}),map_str({exact}) if {HAS_PARAMETERS}",
        f"{lookup},/),map_beg({prefix}) if {HAS_PARAMETERS} !{{ var(txn.bare_to) -m found }}",
        *regex_lookups,
    )
    is_guarded = f"{HAS_PARAMETERS} {{ var(txn.bare_to),map_str({GUARDED_MAP}) -m found }}"
    refusal = (
        f"http-request return status 403 if {is_guarded} !{{ var(txn.bare_to),strcmp(txn.backend) eq 0 }}"
    )

    yield f"http-request set-var(txn.bare) 'var(txn.plain),{strip}' if {{ var(txn.plain) -m sub ; }}"
    yield from lookups
    # /login;jsessionid=1 has only one other reading, so its backend can take it if that skips no restriction.
    # A pattern would not rewrite it.
    yield (
        f"http-request set-var(txn.backend) var(txn.bare_to) if {is_guarded} "
        "{ path -m reg '^[^;%]*;[^/%]*$' } "
        f"!{{ var(txn.backend),map_str({GUARDED_MAP}) -m found }} !{{ var(txn.regex) -m found }}"
    )
    yield refusal

    # Tomcat drops the parameters before it decodes the path, so an encoded slash does not end them.
    yield f"http-request unset-var(txn.bare_to) if {HAS_PARAMETERS}"
    yield (f"http-request set-var(txn.bare) 'path,regsub(\";[^/]*\",,g),url_dec,{strip}' if {HAS_PARAMETERS}")
    yield from lookups
    yield refusal
