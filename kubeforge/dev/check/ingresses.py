"""Reports what the gateway would not honor in Ingresses, using the gateway's own planner; pure."""

from collections.abc import Iterator, Sequence

from control_plane.api.meta import Object, ObjectKey, annotations_of, key_of, namespace_of, uid_of
from control_plane.lib.gateway import auth_urls, ingress, ingress_classes
from control_plane.lib.gateway.nginx import options
from kubeforge.dev.check.documents import Manifest
from kubeforge.dev.check.model import Finding

_KNOWN_CLASSES = ("", ingress.CLASS, ingress.NGINX)
#: Other reasons depend on objects that need not be among the files.
_ANNOTATION_REASONS = ("UnsupportedAccessRestriction", "UnsupportedProtection", "UnsupportedAnnotation")
_REASONS = (*_ANNOTATION_REASONS, "Unsupported", "InvalidPath", "Refused")


def ingress_findings(valid: Sequence[Manifest]) -> Iterator[Finding]:
    """Yield warnings, not errors, because the manifests may be meant for another ingress controller."""

    def objects_of_kind(api_version: str, kind: str) -> Iterator[Object]:
        for index, item in enumerate(valid):
            if (item.object["apiVersion"], item.kind) == (api_version, kind):
                annotations = {
                    key: value or ""
                    for key, value in (item.object["metadata"].get("annotations") or {}).items()
                }
                metadata = {"name": item.name, "namespace": item.namespace or "default", "uid": str(index)}
                yield {**item.object, "metadata": {**metadata, "annotations": annotations}}

    services = {key_of(service): service for service in objects_of_kind("v1", "Service")}
    # One at a time: overlays for different clusters often repeat names and hosts.
    for ingress_object in objects_of_kind("networking.k8s.io/v1", "Ingress"):
        manifest = valid[int(uid_of(ingress_object))]
        for field, message in dict.fromkeys(_ingress_problems(ingress_object, services)):
            yield Finding(
                path=manifest.path,
                line=manifest.line(field),
                severity="warning",
                rule="ingress",
                object=manifest.display_name,
                field=field,
                message=f"with KubeForge's gateway, {message}",
            )


def _ingress_problems(item: Object, services: dict[ObjectKey, Object]) -> Iterator[tuple[str, str]]:
    """Yield the field and message of each problem, assuming that the Ingress's class is served."""
    name, spec = ingress.ingress_class_name(item), item.get("spec") or {}
    if name not in _KNOWN_CLASSES:
        field = "spec.ingressClassName" if spec.get("ingressClassName") else "metadata.annotations"
        yield field, f"the class {name} is served only if the setting gateway.classes lists it"
    if any(not entry.get("secretName") for entry in spec.get("tls") or ()):
        yield "spec.tls", "a tls entry without secretName needs the setting gateway.default_certificate"
    auth = options.parse(annotations_of(item), namespace_of(item))[0].access.external
    if auth and not auth_urls.is_in_namespace(auth.url.host, namespace_of(item)):
        message = "an auth-url outside the Ingress's namespace needs the setting gateway.auth_url_hosts"
        yield "metadata.annotations", message
    class_annotations = {} if name in ("", ingress.CLASS) else {ingress.ALSO_SERVES: name}
    class_annotations[ingress_classes.EXTERNAL_NAMES] = "false"
    ingress_class = {
        "metadata": {"name": name, "annotations": class_annotations},
        "spec": {"controller": ingress.CONTROLLER},
    }
    for problem in ingress.compile_ingresses(
        ingress.Cluster((item,), (ingress_class,), services, {}, lambda *_: ())
    ).faults:
        if problem.reason in _REASONS and not problem.message.endswith("does not exist"):
            yield "metadata.annotations" if problem.reason in _ANNOTATION_REASONS else "spec", problem.message
