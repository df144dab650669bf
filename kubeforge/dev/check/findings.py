"""Converts API server responses to findings with line numbers. No I/O.

Source: k8s.io/apimachinery/pkg/runtime, k8s.io/apiserver/pkg/endpoints/handlers (strict decoding).
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from control_plane.api.errors import StatusError
from kubeforge.dev.check.documents import Manifest
from kubeforge.dev.check.model import Finding, Severity
from kubeforge.dev.check.server import ServerResponse, is_custom_group

_STRICT = "strict decoding error: "
_UNKNOWN_FIELD = re.compile(r'unknown field "([^"]+)"')
#: `Deployment in version "v1" cannot be handled as a Deployment: json: cannot unmarshal string into Go struct
#: field DeploymentSpec.spec.replicas of type int32`
_UNMARSHAL = re.compile(r"cannot unmarshal (\S+) into Go (?:struct field \w+\.(\S+)|value) of type (\S+)")
_POD_SECURITY = "would violate PodSecurity"


def of(manifest: Manifest, answer: ServerResponse) -> Iterator[Finding]:
    """Yield the findings for one object."""

    def found(rule: str, message: str, field: str = "", severity: Severity = "error") -> Finding:
        return Finding(
            path=manifest.path,
            line=manifest.line(field),
            severity=severity,
            rule=rule,
            object=manifest.shown,
            field=field,
            message=message,
        )

    if answer.unknown:
        kind = f'no kind "{manifest.kind}" in version "{manifest.object["apiVersion"]}"'
        if answer.others:
            yield found("unknown-kind", f"{kind}: it is served in {', '.join(answer.others)}", "apiVersion")
        elif answer.similar:
            yield found("unknown-kind", f"{kind}: did you mean {answer.similar}?", "kind")
        elif not is_custom_group(str(manifest.object["apiVersion"])):
            yield found("unknown-kind", f"{kind}: this version of Kubernetes does not serve it", "kind")
        else:
            hint = "add its CustomResourceDefinition to the checked files"
            yield found("unknown-kind", f"{kind}: {hint}", "kind")
        return
    for warning in answer.warnings:
        if _POD_SECURITY in warning:
            severity: Severity = "error" if answer.enforced else "warning"
            yield found("pod-security", warning, severity=severity)
        else:
            yield found("warning", warning, severity="warning")
    if answer.error is not None:
        for rule, field, message in _causes(answer.error):
            yield found(rule, message, field)


def _causes(error: StatusError) -> Iterator[tuple[str, str, str]]:
    """Yield the rule, field and message of each cause of an error."""
    causes = error.details.get("causes") or ()
    if error.code == 422 and causes:
        for cause in causes:
            field = str(cause.get("field") or "")
            yield "invalid", field, f"{field}: {cause.get('message')}" if field else str(cause.get("message"))
        return
    _, strict, faults = error.message.partition(_STRICT)
    unknown = _UNKNOWN_FIELD.findall(faults) if strict else []
    if unknown:
        for field in unknown:
            yield "unknown-field", field, f'unknown field "{field}"'
        return
    unfit = _UNMARSHAL.search(error.message)
    if unfit is not None:
        given, field, wanted = unfit.groups()
        yield "type", field or "", f"{field or 'the object'}: {given} where {wanted} is expected"
        return
    yield (error.reason or "refused").lower(), "", error.message
