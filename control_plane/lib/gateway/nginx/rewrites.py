"""The rules that capture parts of a path, rewrite it and redirect; pure."""

from __future__ import annotations

from collections.abc import Iterator

from control_plane.lib.gateway.nginx.output import Output
from control_plane.lib.gateway.nginx.paths import STEP_LIMIT
from control_plane.lib.gateway.nginx.variables import to_haproxy_log_format


def capture_rules(pattern: str, group: str, output: Output, acl: str) -> Iterator[str]:
    """Capture from the path as the client encoded it, or from the decoded path if only that matches."""
    file = output.add_data_file((rf"{STEP_LIMIT}^{pattern} \{group}",))
    assign_rule, unset_condition = (
        f"http-request set-var(txn.group{group})",
        f"!{{ var(txn.group{group}) -m found }}",
    )
    yield f"http-request unset-var(txn.group{group}) if {acl}"
    yield f"{assign_rule} path,regsub(/+,/,g),map_regm({file}) if {acl}"
    yield f"{assign_rule} var(txn.plain),map_regm({file}),url_enc,regsub(%2F,/,g) if {acl} {unset_condition}"


def redirect_rule(code: int, location: str, *, keeps_query: bool = False) -> str:
    value = _target_with_client_query(location) if keeps_query else to_haproxy_log_format(location)
    return f"http-request return status {code} hdr Location {value}"


def set_path_rules(target: str, acl: str) -> Iterator[str]:
    yield f"http-request set-pathq /{_target_with_client_query(target.removeprefix('/'))} if {acl}"
    if not target.startswith("/"):
        yield rf"http-request replace-path ^//(.*) /\1 if {acl}"


def _target_with_client_query(target: str) -> str:
    """The client's query follows the target's own, unless the target ends in a question mark."""
    if target.endswith("?"):
        return to_haproxy_log_format(target.removesuffix("?"))
    return f"{to_haproxy_log_format(target)}%[query,regsub(^,{'&' if '?' in target else '?'})]"
