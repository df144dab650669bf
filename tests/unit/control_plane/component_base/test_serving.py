"""How components serve their ports."""

import pytest

from control_plane.component_base import ciphers, flags, serving
from control_plane.lib.http import server as http


def test_tls_1_2_uses_only_gcm_ciphers() -> None:
    context = serving.self_signed_context("node")
    names = {cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] == "TLSv1.2"}
    assert names == {ciphers.CIPHER_SUITES[name] for name in ciphers.GCM_SUITES} and len(names) == 4


@pytest.mark.parametrize(
    ("target", "status", "body"),
    [
        ("/healthz", 200, "ok"),
        ("/healthz?verbose", 200, "[+]ping ok\n[+]disk ok\nhealthz check passed\n"),
        ("/healthz/cache", 404, "404 page not found\n"),
        ("/livez?verbose", 200, "[+]ping ok\nlivez check passed\n"),
        ("/readyz", 500, "[+]ping ok\n[+]disk ok\n[-]cache failed: reason withheld\nreadyz check failed\n"),
        ("/readyz/cache", 500, "[+]ping ok\n[-]cache failed: reason withheld\nreadyz check failed\n"),
        ("/readyz/disk", 200, "ok"),
        ("/readyz/ping", 200, "ok"),
        ("/readyz?exclude=cache", 200, "ok"),
        ("/other", 404, "404 page not found\n"),
    ],
)
async def test_health_paths_run_the_checks_that_they_name(target: str, status: int, body: str) -> None:
    async def cache() -> str:
        return "not synced"

    server = serving.HealthServer(
        checks={"disk": lambda: ""},
        ready={"cache": cache},
        name="thing",
        flags=flags.FlagSet("thing", ()).parse([]),
    )
    response = await server.handle(http.Request("GET", target, {}, b"", None))
    assert (response.status, response.body.decode()) == (status, body)
