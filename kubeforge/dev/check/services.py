"""Reports what the bare-metal load balancer would not honor in Services; pure."""

from collections.abc import Iterator, Sequence

from control_plane.api import load_balancer_annotations
from control_plane.api.meta import Object
from kubeforge.dev.check.documents import Manifest
from kubeforge.dev.check.model import Finding


def service_findings(valid: Sequence[Manifest]) -> Iterator[Finding]:
    """Yield warnings, not errors, because the manifests may be meant for another load balancer."""
    for manifest in valid:
        if (manifest.object["apiVersion"], manifest.kind) != ("v1", "Service"):
            continue
        for field, message in _service_problems(manifest.object):
            yield Finding(
                path=manifest.path,
                line=manifest.line(field),
                severity="warning",
                rule="load-balancer",
                object=manifest.display_name,
                field=field,
                message=f"with KubeForge's metal_load_balancer, {message}",
            )


def _service_problems(service: Object) -> Iterator[tuple[str, str]]:
    spec, own_class = service.get("spec") or {}, load_balancer_annotations.CLASS
    if spec.get("type") != "LoadBalancer":
        return
    if (name := spec.get("loadBalancerClass")) not in (None, own_class):
        yield "spec.loadBalancerClass", f"the class {name} gets no address; remove it, or use {own_class}"
    if names := load_balancer_annotations.unsupported(service["metadata"].get("annotations") or {}):
        yield "metadata.annotations", f"these annotations are ignored: {', '.join(names)}"
