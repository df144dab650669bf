"""Converts API server responses to findings with line numbers. No I/O.

Source: k8s.io/apimachinery/pkg/runtime, k8s.io/apiserver/pkg/endpoints/handlers (strict decoding).
"""

import re
from collections.abc import Iterator

from control_plane.api.errors import StatusError
from kubeforge.dev.check import built_in_features, k3s_kinds, replacements
from kubeforge.dev.check.documents import Manifest
from kubeforge.dev.check.model import Finding, Severity
from kubeforge.dev.check.server import ServerResponse, is_custom_group

_STRICT = "strict decoding error: "
_UNKNOWN_FIELD = re.compile(r'unknown field "([^"]+)"')
#: `Deployment in version "v1" cannot be handled as a Deployment: json: cannot unmarshal string into Go struct
#: field DeploymentSpec.spec.replicas of type int32`
_UNMARSHAL = re.compile(r"cannot unmarshal (\S+) into Go (?:struct field \w+\.(\S+)|value) of type (\S+)")
_SNAPSHOT_GROUPS = ("snapshot.storage.k8s.io", "groupsnapshot.storage.k8s.io")
_POD_SECURITY = "would violate PodSecurity"


def findings_for(manifest: Manifest, response: ServerResponse) -> Iterator[Finding]:
    """Yield the findings for one object."""

    def build_finding(rule: str, message: str, field: str = "", severity: Severity = "error") -> Finding:
        return Finding(
            path=manifest.path,
            line=manifest.line(field),
            severity=severity,
            rule=rule,
            object=manifest.display_name,
            field=field,
            message=message,
        )

    if response.unknown:
        kind_text = f'no kind "{manifest.kind}" in version "{manifest.object["apiVersion"]}"'
        if response.others:
            yield build_finding(
                "unknown-kind", f"{kind_text}: it is served in {', '.join(response.others)}", "apiVersion"
            )
        elif response.similar:
            yield build_finding("unknown-kind", f"{kind_text}: did you mean {response.similar}?", "kind")
        elif not is_custom_group(str(manifest.object["apiVersion"])):
            yield build_finding(
                "unknown-kind", f"{kind_text}: this version of Kubernetes does not serve it", "kind"
            )
        else:
            yield build_finding("unknown-kind", f"{kind_text}: {_custom_kind_advice(manifest)}", "kind")
        return
    for warning in response.warnings:
        if _POD_SECURITY in warning:
            severity: Severity = "error" if response.enforced else "warning"
            yield build_finding("pod-security", warning, severity=severity)
        else:
            yield build_finding("warning", warning, severity="warning")
    if response.error is not None:
        for rule, field, message in _error_causes(response.error):
            yield build_finding(rule, message, field)


def _custom_kind_advice(manifest: Manifest) -> str:
    """Say what to do about a kind without a CRD, starting with the built-in replacement if there is one."""
    group = str(manifest.object["apiVersion"]).rpartition("/")[0]
    add_crd = "add its CustomResourceDefinition to the checked files"
    if group == built_in_features.GATEWAY_GROUP:
        return f"KubeForge's gateway does not serve this kind (docs/ingress.md); for another one, {add_crd}"
    if group in _SNAPSHOT_GROUPS:
        return (
            f"`kubeforge up` installs this kind with node-storage (docs/storage.md); to check it, {add_crd}"
        )
    replacement = replacements.for_group(group) or replacements.for_name(_chart_name(group, manifest))
    advice = k3s_kinds.advice(manifest.object)
    if replacement is None:
        return advice or add_crd
    return f"{replacement}. Otherwise, {advice or add_crd}"


def _chart_name(group: str, manifest: Manifest) -> str:
    """Return the chart of k3s's HelmChart or HelmChartConfig, or of Flux's HelmRelease."""
    if group not in ("helm.cattle.io", "helm.toolkit.fluxcd.io"):
        return ""
    value: object = manifest.object
    for key in ("spec", "chart", "spec", "chart"):
        if isinstance(value, dict):
            value = value.get(key, {})
    return value if isinstance(value, str) else manifest.name.removeprefix("rke2-")


def _error_causes(error: StatusError) -> Iterator[tuple[str, str, str]]:
    """Yield the rule, field and message of each cause of an error."""
    causes = error.details.get("causes") or ()
    if error.code == 422 and causes:
        for cause in causes:
            field = str(cause.get("field") or "")
            yield "invalid", field, f"{field}: {cause.get('message')}" if field else str(cause.get("message"))
        return
    _, strict_marker, details = error.message.partition(_STRICT)
    unknown_fields = _UNKNOWN_FIELD.findall(details) if strict_marker else []
    if unknown_fields:
        for field in unknown_fields:
            yield "unknown-field", field, f'unknown field "{field}"'
        return
    unmarshal_match = _UNMARSHAL.search(error.message)
    if unmarshal_match is not None:
        actual_type, field, expected_type = unmarshal_match.groups()
        yield "type", field or "", f"{field or 'the object'}: {actual_type} where {expected_type} is expected"
        return
    yield (error.reason or "refused").lower(), "", error.message
