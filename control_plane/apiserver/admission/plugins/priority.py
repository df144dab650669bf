"""The Priority plugin, which resolves PriorityClasses.

Source: kubernetes/plugin/pkg/admission/priority.
"""

from collections.abc import Sequence

from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.plugins import pod_groups
from control_plane.apiserver.storage.interface import Entry

PREEMPT = "PreemptLowerPriority"
_CLASSES = plugin.Target("scheduling.k8s.io", "priorityclasses")


class Priority(plugin.Plugin):
    """Sets the priority of pods and PodGroups from their class, and allows one default class."""

    name = "Priority"
    mutates = {plugin.PODS: plugin.WRITE, pod_groups.POD_GROUPS: plugin.CREATE}
    validates = {_CLASSES: plugin.WRITE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache
        #: The most recently scanned classes and their default.
        self._cached_default_class: tuple[Sequence[Entry], Object | None] = ((), None)

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object["spec"]
        if attributes.operation == "UPDATE":
            # Clients that do not know these fields drop them.
            old_spec = (attributes.old_object or {}).get("spec") or {}
            for field in ("priority", "preemptionPolicy"):
                if spec.get(field) is None and old_spec.get(field) is not None:
                    spec[field] = old_spec[field]
            return
        name = spec.get("priorityClassName")
        if name:
            priority_class = await self._object_cache.get("priorityclasses", "", name)
            if priority_class is None:
                raise plugin.forbidden_error(attributes, f"no PriorityClass with name {name} was found")
        else:
            priority_class = self._default_priority_class()
            if priority_class is not None:
                spec["priorityClassName"] = priority_class["metadata"]["name"]
        value = int((priority_class or {}).get("value") or 0)
        if attributes.resource == pod_groups.POD_GROUPS.resource:
            if spec.get("priority") not in (None, value):
                raise plugin.forbidden_error(
                    attributes,
                    f"priority set in the pod group ({spec['priority']}) must match the priority computed "
                    f"({value}) based on the priority class set in the spec",
                )
            spec["priority"] = value
            return
        policy = (priority_class or {}).get("preemptionPolicy") or PREEMPT
        if spec.get("priority") is not None and spec["priority"] != value:
            raise plugin.forbidden_error(
                attributes,
                f"the integer value of priority ({spec['priority']}) must not be provided in pod spec; "
                f"priority admission controller computed {value} from the given PriorityClass name",
            )
        if spec.get("preemptionPolicy") is not None and spec["preemptionPolicy"] != policy:
            raise plugin.forbidden_error(
                attributes,
                f"the string value of PreemptionPolicy ({spec['preemptionPolicy']}) must not be provided in "
                f"pod spec; priority admission controller computed {policy} from the given PriorityClass "
                f"name",
            )
        spec["priority"] = value
        spec["preemptionPolicy"] = policy

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if not attributes.object.get("globalDefault"):
            return
        default = self._default_priority_class()
        if default is None or (
            attributes.operation == "UPDATE" and default["metadata"]["name"] == attributes.name
        ):
            return
        name = default["metadata"]["name"]
        raise plugin.forbidden_error(
            attributes,
            f"PriorityClass {name} is already marked as default. Only one default can exist",
        )

    def _default_priority_class(self) -> Object | None:
        """Returns the default class. If concurrent writes created several, the lowest value wins."""
        entries = self._object_cache.store.scan("priorityclasses")
        if entries != self._cached_default_class[0]:
            defaults = [
                priority_class
                for priority_class in self._object_cache.list("priorityclasses")
                if priority_class.get("globalDefault")
            ]
            self._cached_default_class = (
                entries,
                min(defaults, key=lambda priority_class: int(priority_class.get("value") or 0), default=None),
            )
        return self._cached_default_class[1]
