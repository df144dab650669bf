"""Admission plugins for Ingresses and Services.

Source: kubernetes/plugin/pkg/admission/network/{defaultingressclass,denyserviceexternalips}.
"""

from control_plane.api import default_classes, meta
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes

_INGRESSES = plugin.Target("networking.k8s.io", "ingresses")
_SERVICES = plugin.Target("", "services")


class DefaultIngressClass(plugin.Plugin):
    """Assigns the default IngressClass to new Ingresses that have no class."""

    name = "DefaultIngressClass"
    mutates = {_INGRESSES: plugin.CREATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object.setdefault("spec", {})
        annotations = meta.annotations_of(attributes.object)
        if spec.get("ingressClassName") is not None or "kubernetes.io/ingress.class" in annotations:
            return
        default = default_classes.newest_object(
            ingress_class
            for ingress_class in self._object_cache.list("ingressclasses")
            if meta.annotations_of(ingress_class).get("ingressclass.kubernetes.io/is-default-class") == "true"
        )
        if default is not None:
            spec["ingressClassName"] = meta.name_of(default)


class DenyServiceExternalIPs(plugin.Plugin):
    """Rejects additions to a Service's ``externalIPs``."""

    name = "DenyServiceExternalIPs"
    validates = {_SERVICES: plugin.WRITE}

    async def validate(self, attributes: AdmissionAttributes) -> None:
        new_ips = set(((attributes.object or {}).get("spec") or {}).get("externalIPs") or ())
        old_ips = set(((attributes.old_object or {}).get("spec") or {}).get("externalIPs") or ())
        if new_ips - old_ips:
            raise plugin.forbidden_error(attributes, "Use of external IPs is denied by admission control")
