"""The rules that capture parts of a path, rewrite it and redirect; pure."""

from collections.abc import Iterator

from control_plane.lib.gateway import match_cost
from control_plane.lib.gateway.nginx.output import Output
from control_plane.lib.gateway.nginx.variables import to_haproxy_log_format


def guarded_pattern(
    sample: str, pattern: str, output: Output, acl: str = "TRUE", shares: int = 1
) -> tuple[list[str], str]:
    """Return the rules that refuse a value which is too expensive to match, and the pattern's line.

    The pattern gets one of ``shares`` equal parts of the budget. Reaching the step limit would count as no
    match, which could skip a restriction, so that refuses the request too.
    """
    estimate = match_cost.estimate(pattern)
    length = match_cost.max_length(estimate.cost, shares)
    steps, rules = estimate.step_limit(length), []
    if length < match_cost.UNLIMITED:
        rules.append(f"http-request return status 400 if {acl} {{ {sample},length gt {length} }}")
    if estimate.can_reach_step_limit(length):
        check = output.add_data_file((match_cost.step_check(pattern, steps),))
        is_undecided = f"{{ {sample} -m len gt 0 }} !{{ {sample} -m reg -f {check} }}"
        rules.append(f"http-request return status 400 if {acl} {is_undecided}")
    return rules, match_cost.limited(pattern, steps)


def capture_rules(pattern: str, group: str, output: Output, acl: str, shares: int = 1) -> Iterator[str]:
    """Capture from the path as the client encoded it, or from the decoded path if only that matches."""
    estimate = match_cost.estimate(pattern)
    length = match_cost.max_length(estimate.cost, 2 * shares)
    if length < match_cost.UNLIMITED:
        yield f"http-request return status 414 if {acl} {{ path_len gt {length} }}"
    file = output.add_data_file((rf"{match_cost.limited(pattern, estimate.step_limit(length))} \{group}",))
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
    # A capture can end up as a segment of its own, as in /public/$1 for /files../admin.
    yield f"http-request return status 403 if {acl} {{ path,url_dec,concat(/) -m sub /../ /..; }}"


def _target_with_client_query(target: str) -> str:
    """The client's query follows the target's own, unless the target ends in a question mark."""
    if target.endswith("?"):
        return to_haproxy_log_format(target.removesuffix("?"))
    return f"{to_haproxy_log_format(target)}%[query,regsub(^,{'&' if '?' in target else '?'})]"
