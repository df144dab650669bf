"""Reports what the gateway would not honor in Ingresses, using the gateway's own planner; pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from control_plane.api.meta import Object, key_of, uid_of
from control_plane.node.gateway import ingress
from kubeforge.dev.check.documents import Manifest
from kubeforge.dev.check.model import Finding

_CLASSES = tuple(
    {"metadata": {"name": name}, "spec": {"controller": ingress.CONTROLLER}}
    for name in ("", ingress.CLASS, ingress.NGINX)
)
#: Other reasons depend on objects that need not be among the files.
_REASONS = ("UnsupportedAccessRestriction", "UnsupportedAnnotation", "Unsupported", "InvalidPath", "Refused")


def findings(valid: Sequence[Manifest]) -> Iterator[Finding]:
    """Yield warnings, not errors, because the manifests may be meant for another ingress controller."""

    def objects(api_version: str, kind: str) -> Iterator[Object]:
        for index, one in enumerate(valid):
            if (one.object["apiVersion"], one.kind) == (api_version, kind):
                annotations = {
                    key: value or ""
                    for key, value in (one.object["metadata"].get("annotations") or {}).items()
                }
                metadata = {"name": one.name, "namespace": one.namespace or "default", "uid": str(index)}
                yield {**one.object, "metadata": {**metadata, "annotations": annotations}}

    services = {key_of(one): one for one in objects("v1", "Service")}
    # One at a time: overlays for different clusters often repeat names and hosts.
    for one in objects("networking.k8s.io/v1", "Ingress"):
        manifest = valid[int(uid_of(one))]
        faults = ingress.plan(ingress.Cluster((one,), _CLASSES, services, {}, lambda *_: ())).faults
        for reason, message in dict.fromkeys((fault.reason, fault.message) for fault in faults):
            if reason in _REASONS:
                field = "metadata.annotations" if reason in _REASONS[:2] else "spec"
                yield Finding(
                    path=manifest.path,
                    line=manifest.line(field),
                    severity="warning",
                    rule="ingress",
                    object=manifest.shown,
                    field=field,
                    message=f"with KubeForge's gateway, {message}",
                )
