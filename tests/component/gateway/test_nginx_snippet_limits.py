"""No snippet breaks the configuration that all Ingresses share, in a real HAProxy."""

import pytest

from tests.component.gateway.proxy import Proxy
from tests.support.gateways import ingress

#: ``$ok`` is 1 only for requests with eight headers, which is the most conditions that a case can have.
DEEPEST_CASE = "set $ok 1;" + "".join(
    f"if ($ok) {{ set $ok 0; set $next $http_h{n}; }} if ($next) {{ set $ok 1; }}" for n in range(8)
)


@pytest.mark.parametrize(
    "directive",
    [
        "add_header X-Origin $http_origin;",
        "location /a { if ($arg_b) { rewrite ^/(.*)(.*)x$ /$1 permanent; } }",
    ],
)
def test_snippet_with_the_most_conditions_fits_the_lines_of_haproxy(proxy: Proxy, directive: str) -> None:
    snippet = f"{DEEPEST_CASE} if ($ok) {{ {directive} }}"
    item = ingress("one", "h.example", {"/": "a"}, configuration_snippet=snippet)
    assert not any("403" in fault.message for fault in proxy.serve_ingresses_and_gateways(item).faults)
    assert proxy.pod("/") == "a"


@pytest.mark.parametrize("snippet", ["rewrite ^/a ? permanent;", "set $to ?; rewrite ^/a $to redirect;"])
def test_redirect_without_a_target_closes_only_its_own_ingress(proxy: Proxy, snippet: str) -> None:
    proxy.serve_ingresses_and_gateways(
        ingress("one", "h.example", {"/": "a"}, configuration_snippet=snippet),
        ingress("two", "other.example", {"/": "a"}),
    )
    assert (proxy.pod("/a"), proxy.pod("/a", "other.example")) == ("403", "a")


def test_variables_cannot_multiply_the_arguments_of_a_snippet(proxy: Proxy) -> None:
    cases = "".join(f"if ($arg_{n}) {{ set $v a${{v}}{n}; }}" for n in range(5))
    snippet = f'{cases} more_set_input_headers "X: $v" {"a-b-c-d " * 1900};'
    item = ingress("one", "h.example", {"/": "a"}, configuration_snippet=snippet)
    assert "too many combinations" in proxy.serve_ingresses_and_gateways(item).faults[0].message
