"""The counters of Pod Security Admission.

Source: k8s.io/pod-security-admission/metrics/metrics.go.
"""

from functools import cache

from prometheus_client import Counter

from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.pod_security import policy

_REQUEST_LABELS = ("request_operation", "resource", "subresource")
_EVALUATIONS = Counter(
    "pod_security_evaluations",
    "Number of policy evaluations that occurred, not counting ignored or exempt requests.",
    ("decision", "policy_level", "policy_version", "mode", *_REQUEST_LABELS),
)
_EXEMPTIONS = Counter(
    "pod_security_exemptions",
    "Number of exempt requests, not counting ignored or out of scope requests.",
    _REQUEST_LABELS,
)
_ERRORS = Counter(
    "pod_security_errors",
    "Number of errors preventing normal evaluation. Non-fatal errors may result in the latest restricted "
    "profile being used for evaluation.",
    ("fatal", *_REQUEST_LABELS),
)
_EXEMPTIONS.labels("create", "pod", "")


def count_evaluation(
    attributes: AdmissionAttributes, mode: str, standard: policy.LevelVersion, *, allowed: bool
) -> None:
    version = standard.version
    if standard.level == "privileged":
        version = "latest"
    elif version not in ("latest", f"v1.{standard.minor}"):
        version = "future"  # Users choose the version, so it must not create unlimited series.
    _evaluation_counter(
        "allow" if allowed else "deny", standard.level, version, mode, *_request_labels(attributes)
    ).inc()


def count_exemption(attributes: AdmissionAttributes) -> None:
    _EXEMPTIONS.labels(*_request_labels(attributes)).inc()


def count_error(attributes: AdmissionAttributes, *, fatal: bool) -> None:
    _ERRORS.labels(str(fatal).lower(), *_request_labels(attributes)).inc()


@cache
def _evaluation_counter(*labels: str) -> Counter:
    """Caches the series, because nearly every write of a pod is counted."""
    return _EVALUATIONS.labels(*labels)


def _request_labels(attributes: AdmissionAttributes) -> tuple[str, str, str]:
    resource = "pod" if attributes.resource == "pods" else "controller"
    return attributes.operation.lower(), resource, attributes.subresource
