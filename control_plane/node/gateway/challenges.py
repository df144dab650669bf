"""Renders the paths of ACME challenges, which replace the backend that their host's routing chose; pure."""

from collections.abc import Iterator

from control_plane.lib.gateway.model import Frontend, Plan


def _file_name(frontend: Frontend | None) -> str:
    return f"gateway-{frontend.port}-challenges.map" if frontend else "challenges.map"


def map_file_lines(plan: Plan) -> dict[str, list[str]]:
    return {
        _file_name(frontend): [f"{item.host}{item.path} {item.backend}" for item in challenges]
        for frontend in (None, *plan.frontends)
        if (challenges := (frontend or plan).challenges)
    }


def lookup_rules(plan: Plan, gateways: Frontend | None, *, ingresses: bool) -> Iterator[str]:
    """A lookup without a result leaves the variable as it is."""
    lookup = "var(txn.host),concat(,txn.path),map_str"
    if gateways is not None and gateways.challenges:
        yield f"http-request set-var(txn.backend) {lookup}({_file_name(gateways)})"
        # An Ingress for the same host would redirect the request to HTTPS.
        yield f"http-request unset-var(txn.site) if {{ {lookup}({_file_name(gateways)}) -m found }}"
    if ingresses and plan.challenges:
        yield f"http-request set-var(txn.backend) {lookup}({_file_name(None)})"
