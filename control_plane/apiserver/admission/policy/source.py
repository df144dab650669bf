"""Tracks the current admission policies and bindings from the watch cache.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/generic/policy_source.go.
"""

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


def _build_hooks(
    policies: Mapping[str, Policy], bindings: Mapping[str, Binding], existing_hooks: Mapping[Policy, Hook]
) -> tuple[Hook, ...]:
    """Pairs policies with their bindings, both sorted by name."""
    bindings_by_policy: dict[str, list[Binding]] = {}
    for _, binding in sorted(bindings.items()):
        bindings_by_policy.setdefault(binding.policy, []).append(binding)
    hooks = []
    for name, policy in sorted(policies.items()):
        if name in bindings_by_policy:
            hook = Hook(policy, tuple(bindings_by_policy[name]))
            old_hook = existing_hooks.get(policy)
            if old_hook is not None:
                # The policy is unchanged, so its compiled expressions are reused.
                hook.evaluator = old_hook.evaluator
            hooks.append(hook)
    return tuple(hooks)


class Source:
    """The active policies. Those from static manifests come first."""

    def __init__(self, store: Store, policies: str, bindings: str) -> None:
        self._policies: dict[str, Policy] = {}
        self._bindings: dict[str, Binding] = {}
        self._api_hooks: tuple[Hook, ...] = ()
        self._static_hooks: tuple[Hook, ...] = ()
        self._all_hooks: tuple[Hook, ...] = ()
        self._unsubscribe_callbacks: tuple[Callable[[], None], ...] = (
            store.subscribe(policies, self._on_policy_event),
            store.subscribe(bindings, self._on_binding_event),
        )

    def hooks_for(self, attributes: AdmissionAttributes) -> tuple[Hook, ...]:
        """Returns the policies that can apply to the request."""
        if not self._all_hooks:
            return ()
        return self._static_hooks if matching.is_exempt_from_policies(attributes) else self._all_hooks

    def replace_static_manifests(self, policies: Iterable[Object], bindings: Iterable[Object]) -> None:
        self._static_hooks = _build_hooks(
            {meta.name_of(obj): definition.parse_policy(obj) for obj in policies},
            {meta.name_of(obj): definition.parse_binding(obj) for obj in bindings},
            {},
        )
        self._all_hooks = self._static_hooks + self._api_hooks

    def _on_policy_event(self, event: Event) -> None:
        if event.type == "DELETED":
            self._policies.pop(event.entry.name, None)
        else:
            self._policies[event.entry.name] = definition.parse_policy(event.entry.decode())
        self._rebuild_hooks()

    def _on_binding_event(self, event: Event) -> None:
        if event.type == "DELETED":
            self._bindings.pop(event.entry.name, None)
        else:
            self._bindings[event.entry.name] = definition.parse_binding(event.entry.decode())
        self._rebuild_hooks()

    def _rebuild_hooks(self) -> None:
        existing_hooks = {hook.policy: hook for hook in self._api_hooks}
        self._api_hooks = _build_hooks(self._policies, self._bindings, existing_hooks)
        self._all_hooks = self._static_hooks + self._api_hooks

    def close(self) -> None:
        for unsubscribe in self._unsubscribe_callbacks:
            unsubscribe()
