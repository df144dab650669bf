"""Upstream servers, stub domains and static hosts, with the real process and name servers on loopback."""

import contextlib
import subprocess
import sys
from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rrset
import pytest

from control_plane.component_base.flags import UsageError
from control_plane.services.cluster_dns.__main__ import FLAG_SET, validate
from tests.component.cluster_dns.name_server import name_server
from tests.ports import free_port
from tests.support import waiting


def test_static_hosts_take_precedence_over_stub_domains_then_upstream(launch: Any) -> None:
    port = free_port()

    def resolve(name: str, kind: str = "A") -> list[str]:
        response = dns.query.udp(dns.message.make_query(name, kind), "127.0.0.1", timeout=2, port=port)
        return [item.to_text() for rrset in response.answer for item in rrset]

    with contextlib.ExitStack() as stack:
        upstream, corp, lab = (stack.enter_context(name_server(f"192.0.2.{host}")) for host in (1, 2, 3))
        command = [
            *(
                sys.executable,
                "-m",
                "control_plane.services.cluster_dns",
                f"--kubeconfig={launch().kubeconfig()}",
            ),
            *("--bind-address=127.0.0.1", f"--port={port}", "--register=false", "--allow-cidrs=127.0.0.0/8"),
            *(f"--healthz-bind-address=127.0.0.1:{free_port()}", f"--upstream-servers={upstream}"),
            *(f"--stub-domains=Corp.example.={corp}", f"--stub-domains=lab.corp.example={lab}"),
            "--hosts=git.corp.example=192.0.2.7,six.example=2001:db8::7",
            "--hosts=*.apps.example=192.0.2.8,*.b.apps.example=192.0.2.9,a.apps.example=192.0.2.10",
        ]
        process = stack.enter_context(subprocess.Popen(command))
        stack.callback(process.terminate)
        waiting.eventually(
            lambda: resolve("kubernetes.default.svc.cluster.local"), passing=(OSError, dns.exception.Timeout)
        )
        for _ in ("uncached", "cached"):
            assert resolve("notcorp.example") == ["192.0.2.1"]
            assert resolve("corp.example") == resolve("a.CORP.example") == ["192.0.2.2"]
            assert resolve("a.lab.corp.example") == ["192.0.2.3"]
            assert (resolve("Git.corp.example"), resolve("git.corp.example", "AAAA")) == (["192.0.2.7"], [])
            assert resolve("six.example", "AAAA") == ["2001:db8::7"]
            assert resolve("7.2.0.192.in-addr.arpa", "PTR") == ["git.corp.example."]
            assert resolve("x.apps.example") == resolve("x.y.Apps.example") == ["192.0.2.8"]
            assert (resolve("x.b.apps.example"), resolve("a.apps.example")) == (["192.0.2.9"], ["192.0.2.10"])
            assert (resolve("x.apps.example", "AAAA"), resolve("apps.example")) == ([], ["192.0.2.1"])


@pytest.mark.parametrize("flag", ["--hosts=a", "--stub-domains=a=b", "--upstream-servers=192.0.2.1"])
def test_malformed_dns_flags_and_forwarding_loops_fail_validation(flag: str) -> None:
    with pytest.raises(UsageError):
        validate(FLAG_SET.parse(["--bind-address=192.0.2.1", flag]))
