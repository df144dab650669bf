"""Builds NetworkPolicies and pods, and compiles their rules."""

from typing import Any

from control_plane.node.network.policy.policies import compile_policies
from tests.support import builders


def policy(name: str = "p", namespace: str = "shop", **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": namespace}, "spec": {"podSelector": {}, **spec}}


def pod(
    namespace: str = "shop", labels: dict[str, str] | None = None, *containers: dict[str, Any], **spec: Any
) -> dict[str, Any]:
    status = {"phase": "Running", "podIP": "10.244.1.5"}
    return builders.pod(
        "x", namespace, labels=labels or {}, containers=list(containers), status=status, **spec
    )


def compiled_rules(direction: str, **spec: Any) -> tuple[str, ...]:
    """The rules compiled from a one-rule policy, without DNS rules, with selectors for set names."""
    compiled = compile_policies([policy(**spec)])
    (chain,) = [rules for name, rules in compiled.ruleset.chains.items() if name.startswith(direction)]
    names = {
        selection.nft_set_name: f"{selection.namespace}/{selection.namespaces}/{selection.pods}"
        for selection in compiled.selections
    }
    result = []
    for rule in chain:
        if "@dns-" in rule:
            continue
        for name, text in names.items():
            rule = rule.replace(name, text)
        result.append(rule)
    return tuple(result)
