"""A real HAProxy forwards no path that a servlet container would resolve to a protected one."""

import pytest

from tests.component.gateway.objects import ingress
from tests.component.gateway.proxy import Proxy
from tests.support import gateways

CLOSED = {"allowlist_source_range": "192.0.2.1"}
PARENT_SEGMENTS = ("..;", "..;x=1", "%2e%2e;", ".%2E;", "..%3b", "%2e%2e%3Bx", "x/..;/..;", "x%2f..;%2f..;")


def test_parent_segment_with_parameters_is_refused(proxy: Proxy) -> None:
    proxy.serve_ingresses_and_gateways(
        ingress("ingress.example", "/public"),
        gateways.gateway(gateways.listener()),
        gateways.route("r", gateways.rule("a", path="/public"), hosts=("route.example",)),
    )
    for host in ("ingress.example", "route.example"):
        assert {proxy.pod(f"/public/{segment}/admin", host) for segment in PARENT_SEGMENTS} == {"403"}
        for path in ("/public/a;jsessionid=1", "/public/a..;b", "/public/...;", "/public/a?b=/..;/"):
            assert proxy.pod(path, host) == "a", path


def test_rewrite_cannot_produce_a_parent_segment_with_parameters(proxy: Proxy) -> None:
    item = gateways.ingress(
        "i", "h.example", {"/files(.*)": "a"}, path_type="ImplementationSpecific", rewrite_target="/public/$1"
    )
    proxy.serve_ingresses_and_gateways(item)
    assert [proxy.pod(path) for path in ("/filesx", "/files..;/admin")] == ["a", "403"]


@pytest.mark.parametrize("annotations", [{}, {"use_regex": "true"}])
def test_parameters_do_not_lead_past_a_protected_path(proxy: Proxy, annotations: dict[str, str]) -> None:
    proxy.serve_ingresses_and_gateways(
        ingress("h.example", "/"),
        ingress("h.example", "/app/admin", "b", **CLOSED, **annotations),
        ingress("h.example", "/app/open", "c", allowlist_source_range="127.0.0.1"),
    )
    for path in ("/app;x/admin", "/app/admin;x/y", "/;x/app/admin", "/app/.;/admin", "/app%3Bx/%61dmin"):
        assert proxy.pod(path) == "403", path
    # Tomcat drops the parameters before it decodes the path, unless a proxy has decoded it.
    for path in ("/app;x%2Fy/admin", "/;%2fx/app/%61dmin;%2F", "/app;x%2Fadmin", "/app/admin;jsessionid=1"):
        assert proxy.pod(path) == "403", path
    assert proxy.pod("/app/open/a;next=%2Fhome") == "c"
    assert [proxy.pod(path) for path in ("/app;x/other", "/app/open/a;jsessionid=1")] == ["a", "c"]


def test_session_id_after_a_protected_path_leads_to_that_path(proxy: Proxy) -> None:
    """Servlet containers redirect clients that have no cookie yet to such URLs."""
    login = {"allowlist_source_range": "127.0.0.1"}
    proxy.serve_ingresses_and_gateways(
        ingress("h.example", "/"),
        ingress("h.example", "/login", "b", **login),
        ingress("closed.example", "/", **CLOSED),
        ingress("closed.example", "/login", "b", **login),
    )
    assert proxy.pod("/login;jsessionid=1") == "b"
    assert {proxy.pod(path) for path in ("/login;x/y", "/;x/login", "/;x%2Flogin")} == {"403"}
    assert proxy.pod("/login;jsessionid=1", "closed.example") == "403"
