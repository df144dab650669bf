"""Lets cached pods share their equal parts, such as the containers and tolerations of a workload's replicas.

This relies on the informers' rule that nobody changes a cached object, because a change would now reach other
pods too. ``tests/support/cache_mutations.py`` checks the controllers for that.
"""

from collections.abc import Callable
from typing import Any, Final

from control_plane.api import memo
from control_plane.api.meta import Object, ObjectKey, key_of

_MAX_OWNERS: Final = 4096
#: Longer lists and maps are shared only as a whole, because comparing their items takes too long.
_MAX_ITEMS: Final = 100


class PodSharing:
    """Finds a similar cached pod for each new one. It holds only keys, so it keeps no pod alive."""

    def __init__(self, get_cached: Callable[[ObjectKey], Any]) -> None:
        self._get_cached = get_cached
        #: The last pod by namespace and owner UID. With an empty UID, it is the last one of any owner.
        self._last_pods: memo.Memo[tuple[str, str], ObjectKey] = memo.Memo(_MAX_OWNERS)

    def share(self, pod: Any) -> Any:
        """Returns an equal pod that reuses the parts of cached ones. The argument is not changed."""
        key = key_of(pod)
        owners = pod["metadata"].get("ownerReferences")
        groups = ((key.namespace, owners[0].get("uid", "") if owners else ""), (key.namespace, ""))
        sibling: Object = self._last_pod(groups[0]) or self._last_pod(groups[1]) or {}
        for group in groups:
            if group in self._last_pods:
                self._last_pods[group] = key
            else:
                self._last_pods.store(group, key)
        # An update mostly changes the status, to one that the sibling has just reached.
        previous = self._get_cached(key) or sibling
        return {
            field: reuse_equal_parts(value, (sibling if field == "status" else previous).get(field))
            for field, value in pod.items()
        }

    def _last_pod(self, group: tuple[str, str]) -> Any:
        key = self._last_pods.get(group)
        return key and self._get_cached(key)


def reuse_equal_parts(value: Any, similar: Any) -> Any:
    """Returns a value equal to ``value``, with each part taken from ``similar`` if it is equal there.

    Both must have the same schema, because Python finds 1 and True equal.
    """
    if value == similar:
        return similar
    kind = type(value)
    if kind is dict and type(similar) is dict and len(value) <= _MAX_ITEMS:
        result = value.copy()
        for name, item in value.items():
            other = similar.get(name)
            if item == other:
                result[name] = other
            elif other is not None and type(item) is not str:
                result[name] = reuse_equal_parts(item, other)
        return result
    if kind is list and type(similar) is list and len(value) <= _MAX_ITEMS:
        items = value.copy()
        items[: len(similar)] = map(reuse_equal_parts, value, similar)
        return items
    return value
