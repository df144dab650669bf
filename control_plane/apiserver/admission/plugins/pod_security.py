"""Pod Security Admission: enforces the Pod Security Standards level of each namespace.

Workload objects only get warnings. Their pods are checked when they are created.

Source: k8s.io/pod-security-admission/admission/admission.go.
"""

import msgspec

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.pod_security import metrics, policy
from control_plane.apiserver.storage.interface import Entry

_NAMESPACES = plugin.Target("", "namespaces")
_EPHEMERAL = plugin.Target("", "pods", "ephemeralcontainers")
#: The path of the pod template in each workload kind.
_TEMPLATES: dict[plugin.Target, tuple[str, ...]] = {
    plugin.Target("", "podtemplates"): ("template",),
    plugin.Target("", "replicationcontrollers"): ("spec", "template"),
    plugin.Target("apps", "replicasets"): ("spec", "template"),
    plugin.Target("apps", "deployments"): ("spec", "template"),
    plugin.Target("apps", "statefulsets"): ("spec", "template"),
    plugin.Target("apps", "daemonsets"): ("spec", "template"),
    plugin.Target("batch", "jobs"): ("spec", "template"),
    plugin.Target("batch", "cronjobs"): ("spec", "jobTemplate", "spec", "template"),
}
#: The maximum number of existing pods to check when a namespace's level is raised.
MAX_EXISTING_PODS_CHECKED = 3000


class _Metadata(msgspec.Struct, rename="camel"):
    owner_references: list[Object] | None = None


class _Spec(msgspec.Struct, rename="camel"):
    runtime_class_name: str | None = None


class _PodSummary(msgspec.Struct):
    """The fields that decide whether and when an existing pod is checked. The rest is not decoded."""

    metadata: _Metadata
    spec: _Spec = msgspec.field(default_factory=_Spec)


_POD_SUMMARY = msgspec.json.Decoder(_PodSummary)


class PodSecurity(plugin.Plugin):
    """Checks pods, pod templates and namespace labels against the Pod Security Standards."""

    name = "PodSecurity"
    validates = {
        plugin.PODS: plugin.WRITE,
        _EPHEMERAL: plugin.UPDATE,
        _NAMESPACES: plugin.WRITE,
        **{target: plugin.WRITE for target in _TEMPLATES},
    }

    def __init__(self, cache: objects.Objects, configuration: Object | None = None) -> None:
        """Reads the configured defaults and exemptions.

        Raises: UsageError, ValueError for an invalid configuration.
        """
        self._object_cache = cache
        self._configuration = policy.read_configuration(configuration)

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if attributes.resource == "namespaces":
            self._validate_namespace(attributes, attributes.object)
            return
        exempt_reason = self._exemption_reason(attributes)
        if exempt_reason:
            attributes.context.audit_annotations[policy.PREFIX + "exempt"] = exempt_reason
            metrics.count_exemption(attributes)
            return
        namespace = await self._object_cache.get("namespaces", "", attributes.namespace)
        is_pod = attributes.resource == "pods"
        if namespace is None and is_pod:
            metrics.count_error(attributes, fatal=True)
            raise errors.internal_error(f'failed to lookup namespace "{attributes.namespace}"')
        ns_policy, problems = policy.from_namespace_labels(
            meta.labels_of(namespace or {}), self._configuration.defaults
        )
        if ns_policy.is_privileged and not problems:
            if is_pod:
                attributes.context.audit_annotations[policy.PREFIX + "enforce-policy"] = str(
                    ns_policy.enforce
                )
                metrics.count_evaluation(attributes, "enforce", ns_policy.enforce, allowed=True)
            return
        template: Object | None = attributes.object
        if is_pod:
            old_pod = attributes.old_object or {}
            if attributes.operation == "UPDATE" and not _is_significant_update(old_pod, attributes.object):
                return
        else:
            for field in _TEMPLATES[plugin.Target(attributes.group, attributes.resource)]:
                template = (template or {}).get(field)
            if not template:
                return
        assert template is not None
        runtime_class = (template.get("spec") or {}).get("runtimeClassName")
        if runtime_class and runtime_class in self._configuration.exemptions.runtime_classes:
            attributes.context.audit_annotations[policy.PREFIX + "exempt"] = "runtimeClass"
            metrics.count_exemption(attributes)
            return
        if problems:
            metrics.count_error(attributes, fatal=False)
            attributes.context.audit_annotations[policy.PREFIX + "error"] = (
                f"Failed to parse policy: {plugin.format_aggregate(map(str, problems))}"
            )
        await offloading.run(self._evaluate_pod, attributes, template, ns_policy, enforce=is_pod)

    def _exemption_reason(self, attributes: AdmissionAttributes) -> str:
        """Returns the reason why the request is exempt, or an empty string."""
        exemptions = self._configuration.exemptions
        if attributes.namespace in exemptions.namespaces:
            return "namespace"
        return "user" if attributes.context.user.name in exemptions.usernames else ""

    def _evaluate_pod(
        self, attributes: AdmissionAttributes, pod: Object, ns_policy: policy.Policy, *, enforce: bool
    ) -> None:
        """Evaluates a pod. Violations are always audited, but only admitted pods cause warnings."""
        annotations = attributes.context.audit_annotations
        rejection = ""
        if enforce:
            annotations[policy.PREFIX + "enforce-policy"] = str(ns_policy.enforce)
            rejection = ns_policy.enforce.describe_violations(pod)
            metrics.count_evaluation(attributes, "enforce", ns_policy.enforce, allowed=not rejection)
        audit_violations = (
            rejection
            if enforce and ns_policy.audit == ns_policy.enforce
            else ns_policy.audit.describe_violations(pod)
        )
        if audit_violations:
            metrics.count_evaluation(attributes, "audit", ns_policy.audit, allowed=False)
            text = f'would violate PodSecurity "{ns_policy.audit}": {audit_violations}'
            annotations[policy.PREFIX + "audit-violations"] = text
        if rejection:
            raise plugin.forbidden_error(
                attributes, f'violates PodSecurity "{ns_policy.enforce}": {rejection}'
            )
        warn_violations = (
            audit_violations if ns_policy.warn == ns_policy.audit else ns_policy.warn.describe_violations(pod)
        )
        if warn_violations:
            metrics.count_evaluation(attributes, "warn", ns_policy.warn, allowed=False)
            attributes.context.warnings.append(
                f'would violate PodSecurity "{ns_policy.warn}": {warn_violations}'
            )

    def _validate_namespace(self, attributes: AdmissionAttributes, namespace: Object) -> None:
        if attributes.subresource:
            return
        name, defaults = meta.name_of(namespace), self._configuration.defaults
        new_policy, problems = policy.from_namespace_labels(meta.labels_of(namespace), defaults)
        if attributes.operation == "CREATE":
            if problems:
                raise errors.invalid("Namespace", name, problems)
            self._warn_about_exemption(attributes, name, new_policy)
            return
        old, old_problems = policy.from_namespace_labels(
            meta.labels_of(attributes.old_object or {}), defaults
        )
        if problems and problems != old_problems:
            raise errors.invalid("Namespace", name, problems)
        if new_policy.enforce == old.enforce or new_policy.enforce.level == "privileged":
            return
        levels = policy.LEVELS
        is_relaxed = levels.index(new_policy.enforce.level) <= levels.index(old.enforce.level)
        if new_policy.enforce.version == old.enforce.version and is_relaxed:
            return
        if self._is_exempt_namespace(name):
            self._warn_about_exemption(attributes, name, new_policy)
            return
        attributes.context.warnings.extend(self._existing_pod_warnings(name, new_policy.enforce))

    def _is_exempt_namespace(self, name: str) -> bool:
        return name in self._configuration.exemptions.namespaces

    def _warn_about_exemption(self, attributes: AdmissionAttributes, name: str, new: policy.Policy) -> None:
        if self._is_exempt_namespace(name) and new != self._configuration.defaults:
            labels = meta.labels_of(attributes.object or {})
            modes = ", ".join(
                f"{mode}={getattr(new, mode)}"
                for mode in policy.MODES
                if getattr(new, mode).level != "privileged"
                and (policy.PREFIX + mode in labels or f"{policy.PREFIX}{mode}-version" in labels)
            )
            if modes:
                attributes.context.warnings.append(
                    f'namespace "{name}" is exempt from Pod Security, and the policy ({modes}) will be '
                    "ignored"
                )

    def _pods_by_priority(self, namespace: str) -> list[Entry]:
        """Returns the pods that are not exempt. Further replicas come last, since not all may be checked."""
        first_pods: list[Entry] = []
        replicas: list[Entry] = []
        controller_uids: set[str] = set()
        for entry in self._object_cache.store.scan("pods", namespace):
            pod = _POD_SUMMARY.decode(entry.data)
            if pod.spec.runtime_class_name in self._configuration.exemptions.runtime_classes:
                continue
            uids = {owner["uid"] for owner in pod.metadata.owner_references or () if owner.get("controller")}
            (replicas if uids & controller_uids else first_pods).append(entry)
            controller_uids |= uids
        return first_pods + replicas

    def _existing_pod_warnings(self, namespace: str, enforce_level: policy.LevelVersion) -> list[str]:
        """Returns warnings for existing pods that violate the level, grouped by violation."""
        by_violations: dict[str, list[str]] = {}
        entries = self._pods_by_priority(namespace)
        for entry in entries[:MAX_EXISTING_PODS_CHECKED]:
            violations = enforce_level.violation_reasons(entry.decode())
            if violations:
                by_violations.setdefault(violations, []).append(entry.name)
        lines = []
        if len(entries) > MAX_EXISTING_PODS_CHECKED:
            lines.append(
                f"new PodSecurity enforce level only checked against the first {MAX_EXISTING_PODS_CHECKED} "
                f"of {len(entries)} existing pods"
            )
        if by_violations:
            lines.append(
                f'existing pods in namespace "{namespace}" violate the new PodSecurity enforce level '
                f'"{enforce_level}"'
            )
        pods = []
        for violations, names in by_violations.items():
            other_count = len(names) - 1
            suffix = (
                f" (and {other_count} other {'pod' if other_count == 1 else 'pods'})" if other_count else ""
            )
            pods.append(f"{min(names)}{suffix}: {violations}")
        return lines + sorted(pods)


def _is_significant_update(old: Object, new: Object) -> bool:
    """Whether an update changes images or containers, and so needs a new check."""

    def container_images(pod: Object, field: str) -> list[str | None]:
        return [container.get("image") for container in (pod.get("spec") or {}).get(field) or ()]

    fields = ("containers", "initContainers", "ephemeralContainers")
    return any(container_images(old, field) != container_images(new, field) for field in fields)
