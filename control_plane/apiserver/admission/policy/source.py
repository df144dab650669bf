"""Tracks the current admission policies and bindings from the watch cache.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/generic/policy_source.go.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.admission import matching
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.policy import definition
from control_plane.apiserver.admission.policy.definition import Binding, Policy
from control_plane.apiserver.storage.interface import Event, Store


class Hook:
    """A policy with its bindings. ``evaluator`` is created on first use."""

    __slots__ = ("bindings", "evaluator", "policy")

    def __init__(self, policy: Policy, bindings: tuple[Binding, ...]) -> None:
        self.policy = policy
        self.bindings = bindings
        self.evaluator: Any = None


def _bound(
    policies: Mapping[str, Policy], bindings: Mapping[str, Binding], known: Mapping[Policy, Hook]
) -> tuple[Hook, ...]:
    """Pairs policies with their bindings, both sorted by name."""
    bound: dict[str, list[Binding]] = {}
    for _, binding in sorted(bindings.items()):
        bound.setdefault(binding.policy, []).append(binding)
    hooks = []
    for name, policy in sorted(policies.items()):
        if name in bound:
            hook = Hook(policy, tuple(bound[name]))
            before = known.get(policy)
            if before is not None:
                # The policy is unchanged, so its compiled expressions are reused.
                hook.evaluator = before.evaluator
            hooks.append(hook)
    return tuple(hooks)


class Source:
    """The active policies. Those from static manifests come first."""

    def __init__(self, store: Store, policies: str, bindings: str) -> None:
        self._policies: dict[str, Policy] = {}
        self._bindings: dict[str, Binding] = {}
        self._of_api: tuple[Hook, ...] = ()
        self._of_files: tuple[Hook, ...] = ()
        self._all: tuple[Hook, ...] = ()
        self._unsubscribe: tuple[Callable[[], None], ...] = (
            store.subscribe(policies, self._policy),
            store.subscribe(bindings, self._binding),
        )

    def hooks(self, attributes: AdmissionAttributes) -> tuple[Hook, ...]:
        """Returns the policies that can apply to the request."""
        if not self._all:
            return ()
        return self._of_files if matching.is_exempt_from_policies(attributes) else self._all

    def replace_files(self, policies: Iterable[Object], bindings: Iterable[Object]) -> None:
        self._of_files = _bound(
            {meta.name_of(obj): definition.policy(obj) for obj in policies},
            {meta.name_of(obj): definition.binding(obj) for obj in bindings},
            {},
        )
        self._all = self._of_files + self._of_api

    def _policy(self, event: Event) -> None:
        if event.type == "DELETED":
            self._policies.pop(event.entry.name, None)
        else:
            self._policies[event.entry.name] = definition.policy(event.entry.decode())
        self._refresh()

    def _binding(self, event: Event) -> None:
        if event.type == "DELETED":
            self._bindings.pop(event.entry.name, None)
        else:
            self._bindings[event.entry.name] = definition.binding(event.entry.decode())
        self._refresh()

    def _refresh(self) -> None:
        known = {hook.policy: hook for hook in self._of_api}
        self._of_api = _bound(self._policies, self._bindings, known)
        self._all = self._of_files + self._of_api

    def close(self) -> None:
        for unsubscribe in self._unsubscribe:
            unsubscribe()
