"""What NetworkPolicies cost a node: all of them at once, and one pod that comes.

    python benchmarks/network_policies.py [--pods 1000] [--policies 100]

Compiles made-up policies and pods as kube-network does, and applies them with nft in a network namespace of
its own, as root.
"""

import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import measure

from control_plane.component_base import nftables
from control_plane.node.network.policy import pods as members
from control_plane.node.network.policy.families import IPV4
from control_plane.node.network.policy.policies import Policies, compile_policies

NAMESPACES, APPS, LOCAL = 20, 10, 100
TIMES = 20
SPACE = "kubeforge-policies"


def build_network_policy(number: int) -> dict[str, Any]:
    """Allows an app's pods traffic from another app in their namespace, a team's namespaces and a CIDR."""
    peers = [
        {"podSelector": {"matchLabels": {"app": f"app-{(number + 1) % APPS}"}}},
        {"namespaceSelector": {"matchLabels": {"team": f"team-{number % 5}"}}},
        {"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}},
    ]
    return {
        "metadata": {"namespace": f"ns-{number % NAMESPACES}", "name": f"policy-{number}"},
        "spec": {
            "podSelector": {"matchLabels": {"app": f"app-{number // NAMESPACES % APPS}"}},
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{"from": peers, "ports": [{"port": "http"}, {"port": 443}]}],
            "egress": [{"to": peers}],
        },
    }


def build_pod(number: int) -> dict[str, Any]:
    ports = [{"name": "http", "containerPort": 8080}]
    return {
        "metadata": {
            "namespace": f"ns-{number % NAMESPACES}",
            "name": f"pod-{number}",
            "labels": {"app": f"app-{number // NAMESPACES % APPS}"},
        },
        "spec": {"containers": [{"ports": ports}]},
    }


def pod_ruleset(number: int, policies: Policies) -> nftables.Ruleset:
    """The first ``LOCAL`` pods are this node's."""
    address = f"10.244.{number // 250}.{number % 250 + 2}"
    labels = {"team": f"team-{number % NAMESPACES % 5}"}
    return members.compile_pod_ruleset(address, build_pod(number), labels, policies, is_local=number < LOCAL)


def apply(old: nftables.Ruleset, new: nftables.Ruleset, *, start: str = "") -> None:
    script = start + nftables.render_transaction(f"{members.FAMILY} {members.TABLE}", old, new)
    subprocess.run(["ip", "netns", "exec", SPACE, "nft", "-f", "-"], input=script.encode(), check=True)


def time_repeatedly(work: Callable[[], Any], times: int = TIMES) -> list[float]:
    durations = []
    for _ in range(times):
        start = time.perf_counter()
        work()
        durations.append(time.perf_counter() - start)
    return durations


def run(report: measure.Report, policies: int, pods: int) -> None:
    objects = [build_network_policy(number) for number in range(policies)]
    compiled = compile_policies(objects)

    def compile_full_ruleset() -> nftables.Ruleset:
        compiled_policies = compile_policies(objects)
        return nftables.merge_rulesets(
            [compiled_policies.ruleset, *(pod_ruleset(number, compiled_policies) for number in range(pods))]
        )

    full_ruleset = compile_full_ruleset()
    elements = sum(map(len, full_ruleset.elements.values()))
    report.add("table", chains=len(full_ruleset.chains), sets=len(full_ruleset.sets), elements=elements)
    report.add("compile all", **measure.latency_summary(time_repeatedly(compile_full_ruleset), unit="ms"))
    write = time_repeatedly(
        lambda: apply(nftables.EMPTY, full_ruleset, start=members.render_base_table([IPV4]))
    )
    report.add("write all", **measure.latency_summary(write, unit="ms"))
    for name, number in (("a pod of this node", 0), ("a pod of another node", pods - 1)):
        ruleset = pod_ruleset(number, compiled)
        remove_times, add_times = [], []
        for _ in range(TIMES):
            remove_times += time_repeatedly(lambda ruleset=ruleset: apply(ruleset, nftables.EMPTY), 1)
            add_times += time_repeatedly(
                lambda number=number: apply(nftables.EMPTY, pod_ruleset(number, compiled)), 1
            )
        report.add(f"{name} comes", **measure.latency_summary(add_times, unit="ms"))
        report.add(f"{name} goes", **measure.latency_summary(remove_times, unit="ms"))


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--pods", type=int, default=1000)
    parser.add_argument("--policies", type=int, default=100)
    options = parser.parse_args()
    report = measure.Report(options.out)
    subprocess.run(["ip", "netns", "add", SPACE], check=True)
    try:
        run(report, options.policies, options.pods)
    finally:
        subprocess.run(["ip", "netns", "delete", SPACE], check=True)
    report.write()


if __name__ == "__main__":
    main()
