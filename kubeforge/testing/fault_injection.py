"""Injects faults into the requests of one test."""

import re
from typing import Any

from kubeforge.testing.client import ApiError, Client

_FAULTS_PATH = "/debug/faults/"
_STATE_ANNOTATION = "simulation.kubeforge.io/state"
_UNDERSCORE = re.compile("_([a-z])")


class FaultRule:
    """An active fault injection rule."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name

    @property
    def happened(self) -> int:
        """The number of times that the fault was injected."""
        return int(self._client("GET", _FAULTS_PATH + self._name)["rules"][0]["happened"])

    def cancel(self) -> None:
        """Remove the rule. Repeated calls do nothing."""
        try:
            self._client("DELETE", _FAULTS_PATH + self._name)
        except ApiError as error:
            if error.code != 404:
                raise


class FaultInjector:
    """Injects faults into the requests of `user` for one test.

    The name `test` seeds the random choices, so a test gets the same faults on every run.
    """

    def __init__(self, client: Client, prefix: str, test: str, user: str) -> None:
        self._client = client
        self._rule_name_prefix = prefix
        self._seed = int.from_bytes(test.encode()[-64:], "big") % (1 << 31)
        self._user = user
        self._rules: list[FaultRule] = []
        self._lost_nodes: list[str] = []

    def __call__(self, *, seed: int | None = None, **rule: Any) -> FaultRule:
        """Add a fault rule until the test ends. Its fields are in snake case.

        For example: `kube_faults(refuse=429, retry_after=2, verbs=["update"], count=3)`.

        Raises: ValueError for a rule that the server does not understand.
        """
        fields = {
            _UNDERSCORE.sub(lambda match: match[1].upper(), name): value for name, value in rule.items()
        }
        name = f"{self._rule_name_prefix}-{len(self._rules)}"
        document = {
            "seed": self._seed if seed is None else seed,
            "rules": [{"users": [self._user], **fields}],
        }
        try:
            self._client("PUT", _FAULTS_PATH + name, document)
        except ApiError as error:
            raise ValueError(str(error).removeprefix(f"{name}: ")) from None
        fault_rule = FaultRule(self._client, name)
        self._rules.append(fault_rule)
        return fault_rule

    def lose_node(self, name: str) -> None:
        """Make a simulated node unresponsive, as after a power failure, until the test ends."""
        self._lost_nodes.append(name)
        self._set_node_state(name, "lost")

    def _set_node_state(self, node: str, state: str | None) -> None:
        self._client.merge(f"/api/v1/nodes/{node}", {"metadata": {"annotations": {_STATE_ANNOTATION: state}}})

    def cancel(self) -> None:
        """Remove all rules and restore lost nodes."""
        for rule in self._rules:
            rule.cancel()
        for node in self._lost_nodes:
            self._set_node_state(node, None)
