"""Matches, compares and formats RBAC policy rules.

Pure functions over ``rbac.authorization.k8s.io/v1`` PolicyRule objects.

Source: kubernetes/pkg/apis/rbac/v1/evaluation_helpers.go, k8s.io/component-helpers/auth/rbac/validation,
pkg/registry/rbac/validation/policy_compact.go.
"""

import functools
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from control_plane.api import errors, limits
from control_plane.api.meta import Object

ALL: Final = "*"
#: Characters of a value in a message, which repeats the value for each combination.
_MAX_SHOWN_CHARS: Final = 512


class Rule(msgspec.Struct, frozen=True):
    """A policy rule, compiled for fast matching."""

    verbs: frozenset[str]
    api_groups: frozenset[str]
    resources: frozenset[str]
    resource_names: frozenset[str]
    non_resource_urls: tuple[str, ...]

    def matches_resource(self, verb: str, group: str, combined: str, subresource: str) -> bool:
        """Matches everything but the object's name. ``combined`` is ``resource[/subresource]``."""
        if verb not in self.verbs and ALL not in self.verbs:
            return False
        if group not in self.api_groups and ALL not in self.api_groups:
            return False
        resources = self.resources
        if combined in resources or ALL in resources:
            return True
        return bool(subresource) and f"*/{subresource}" in resources

    def matches_url(self, verb: str, path: str) -> bool:
        if verb not in self.verbs and ALL not in self.verbs:
            return False
        return any(url_matches(pattern, path) for pattern in self.non_resource_urls)


def url_matches(pattern: str, path: str) -> bool:
    if pattern in (ALL, path):
        return True
    return pattern.endswith("*") and path.startswith(pattern.rstrip("*"))


def compile_rule(rule: Mapping[str, Any]) -> Rule:
    return Rule(
        frozenset(rule.get("verbs") or ()),
        frozenset(rule.get("apiGroups") or ()),
        frozenset(rule.get("resources") or ()),
        frozenset(rule.get("resourceNames") or ()),
        tuple(rule.get("nonResourceURLs") or ()),
    )


def compile_rules(obj: Mapping[str, Any]) -> tuple[Rule, ...]:
    """Compiles the rules of a Role or ClusterRole."""
    return tuple(compile_rule(rule) for rule in obj.get("rules") or ())


def uncovered_rules(owner: Sequence[Rule], servant: Iterable[Rule]) -> list[Rule]:
    """The first parts of ``servant`` that no rule of ``owner`` allows. Empty when all are covered.

    A part is one combination of verb, group, resource and name, or of verb and URL. Different parts of one
    rule may be covered by different rules of the owner.

    Raises: StatusError 413 if the comparison takes too many steps.
    """
    coverage = _Coverage(owner)
    parts = (uncovered_rule for rule in servant for uncovered_rule in coverage.iter_uncovered_rules(rule))
    return list(itertools.islice(parts, limits.REPORTED_ERRORS))


def count_rule_values(policy: Iterable[Rule]) -> int:
    """The number of verbs, groups, resources, names and URLs in the rules."""
    return sum(len(values) for rule in policy for values in msgspec.structs.astuple(rule))


class _Coverage:
    """Compares rules without listing their combinations, whose number is the product of four lengths.

    Each value has a bit mask of the owner's rules that allow it. A combination is covered if its masks have
    a bit in common, and values with equal masks need to be tried only once.
    """

    def __init__(self, owner: Sequence[Rule]) -> None:
        self._steps_used = 0
        #: Masks of many rules are long integers, which take more time and memory for each step.
        self._step_cost = 1 + len(owner) // 512
        self._charge_steps(count_rule_values(owner))
        self._verb_masks, self._group_masks, self._resource_masks, self._name_masks, self._url_masks = (
            _rule_masks_by_value(getattr(rule, field) for rule in owner) for field in Rule.__struct_fields__
        )
        self._any_name_mask = _rule_masks_by_value(
            () if rule.resource_names else (ALL,) for rule in owner
        ).get(ALL, 0)
        self._url_prefixes = [pattern for pattern in self._url_masks if pattern.endswith("*")]

    def iter_uncovered_rules(self, rule: Rule) -> Iterator[Rule]:
        self._charge_steps(count_rule_values((rule,)))
        no_names: frozenset[str] = frozenset()
        verbs = {verb: _mask_for_value(self._verb_masks, verb) for verb in sorted(rule.verbs)}
        groups = {group: _mask_for_value(self._group_masks, group) for group in sorted(rule.api_groups)}
        resources = {resource: self._resource_mask(resource) for resource in sorted(rule.resources)}
        names = {
            frozenset((name,)): self._any_name_mask | self._name_masks.get(name, 0)
            for name in sorted(rule.resource_names)
        } or {no_names: self._any_name_mask}
        for group, resource, verb, name in self._uncovered_combinations((groups, resources, verbs, names)):
            yield Rule(frozenset((verb,)), frozenset((group,)), frozenset((resource,)), name, ())
        urls = {url: self._url_mask(url) for url in rule.non_resource_urls}
        for url, verb in self._uncovered_combinations((urls, verbs)):
            yield Rule(frozenset((verb,)), no_names, no_names, no_names, (url,))

    def _resource_mask(self, resource: str) -> int:
        _, slash, subresource = resource.partition("/")
        return _mask_for_value(self._resource_masks, resource) | (
            self._resource_masks.get(f"*/{subresource}", 0) if slash else 0
        )

    def _url_mask(self, url: str) -> int:
        self._charge_steps(len(self._url_prefixes))
        mask = self._url_masks.get(url, 0)
        for pattern in self._url_prefixes:
            mask |= self._url_masks[pattern] if url_matches(pattern, url) else 0
        return mask

    def _uncovered_combinations(self, dimensions: Sequence[Mapping[Any, int]]) -> Iterator[tuple[Any, ...]]:
        """The combinations of one value from each dimension whose masks have no bit in common."""
        distinct_values = [set(dimension.values()) for dimension in dimensions]

        @functools.lru_cache(4096)
        def has_uncovered(level: int, mask: int) -> bool:
            if level == len(distinct_values) or not mask:
                return not mask
            self._charge_steps(len(distinct_values[level]))
            return any(has_uncovered(level + 1, mask & value_mask) for value_mask in distinct_values[level])

        def iter_uncovered(level: int, mask: int, prefix: tuple[Any, ...]) -> Iterator[tuple[Any, ...]]:
            if level == len(dimensions):
                yield prefix
                return
            self._charge_steps(len(dimensions[level]))
            for value, value_mask in dimensions[level].items():
                if has_uncovered(level + 1, mask & value_mask):
                    yield from iter_uncovered(level + 1, mask & value_mask, (*prefix, value))

        return iter_uncovered(0, -1, ()) if all(dimensions) and has_uncovered(0, -1) else iter(())

    def _charge_steps(self, steps: int) -> None:
        self._steps_used += steps * self._step_cost
        if self._steps_used > limits.RBAC_COVER_STEPS:
            raise errors.request_entity_too_large(
                "the rules have too many combinations to compare with your permissions: split the role"
            )


def _rule_masks_by_value(values_by_rule: Iterable[Iterable[str]]) -> dict[str, int]:
    """For each value, a bit mask of the rules that list it."""
    masks: dict[str, int] = {}
    for index, values in enumerate(values_by_rule):
        bit = 1 << index
        for value in values:
            masks[value] = masks[value] | bit if value in masks else bit
    return masks


def _mask_for_value(masks: Mapping[str, int], value: str) -> int:
    return masks.get(value, 0) | masks.get(ALL, 0)


def breakdown_rule(rule: Rule) -> list[Rule]:
    """One rule for each combination of verb with group, resource and name, or with URL."""
    no_names: frozenset[str] = frozenset()
    parts = [
        Rule(frozenset((verb,)), frozenset((group,)), frozenset((resource,)), names, ())
        for group in sorted(rule.api_groups)
        for resource in sorted(rule.resources)
        for verb in sorted(rule.verbs)
        for names in ([frozenset((name,)) for name in sorted(rule.resource_names)] or [no_names])
    ]
    parts += [
        Rule(frozenset((verb,)), no_names, no_names, no_names, (url,))
        for url in rule.non_resource_urls
        for verb in sorted(rule.verbs)
    ]
    return parts


def compact_rules(parts: Iterable[Rule]) -> list[Rule]:
    """Joins parts that differ in their verbs only, for messages."""
    verbs: dict[tuple[Any, ...], set[str]] = {}
    for rule in parts:
        key = (rule.api_groups, rule.resources, rule.resource_names, rule.non_resource_urls)
        verbs.setdefault(key, set()).update(rule.verbs)
    return [Rule(frozenset(rule_verbs), *key) for key, rule_verbs in verbs.items()]


def format_rule(rule: Rule) -> str:
    """Formats a rule as upstream does: ``{APIGroups:[""], Resources:["pods"], Verbs:["get"]}``."""
    fields = (
        ("APIGroups", sorted(rule.api_groups)),
        ("Resources", sorted(rule.resources)),
        ("ResourceNames", sorted(rule.resource_names)),
        ("NonResourceURLs", list(rule.non_resource_urls)),
        ("Verbs", sorted(rule.verbs)),
    )
    parts = (f"{name}:[{' '.join(_quote(v) for v in values)}]" for name, values in fields if values)
    return "{" + ", ".join(parts) + "}"


def _quote(text: str) -> str:
    return '"' + text[:_MAX_SHOWN_CHARS].replace("\\", "\\\\").replace('"', '\\"') + '"'


def rule_to_object(rule: Rule) -> Object:
    fields = {
        "verbs": sorted(rule.verbs),
        "apiGroups": sorted(rule.api_groups),
        "resources": sorted(rule.resources),
        "resourceNames": sorted(rule.resource_names),
        "nonResourceURLs": list(rule.non_resource_urls),
    }
    return {name: values for name, values in fields.items() if values}
