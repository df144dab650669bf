"""The Gateway API CRDs, for clusters that enable the gateway and do not have them.

They are KubeForge's rewrite of upstream's, and `tests/gateway_api` compares the two. If a third party has
installed or replaced any of them, none is touched, because releases must not be mixed.
"""

from collections.abc import Mapping
from typing import Any

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, annotations_of, labels_of, name_of
from control_plane.client import rest
from kubeforge.objects.gateway_api import gateways, parts, policies, routes
from kubeforge.objects.snapshot_crds import CRDS

VERSION = "v1.6.3"
_BUNDLE_VERSION_ANNOTATION, _CHANNEL = (
    "gateway.networking.k8s.io/bundle-version",
    "gateway.networking.k8s.io/channel",
)
_LABELS = {"app.kubernetes.io/managed-by": "kubeforge"}
_DIRECT_POLICY_LABELS = {**_LABELS, "gateway.networking.k8s.io/policy": "Direct"}
"""Labels a direct policy, which affects only its targets.

Source: GEP-713.
"""
_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
_API_APPROVAL_URL = "https://github.com/kubernetes-sigs/gateway-api/pull/4530"
_NOTICE_PREFIX = "This CRD is KubeForge's rewrite"
_NOTICE = (
    f"{_NOTICE_PREFIX} of the one in Gateway API {VERSION}, standard channel, without field descriptions. "
    "You can install upstream's CRDs over it; KubeForge then leaves them alone."
)
"""The description of every schema. Unlike a label or an annotation, it goes when the schema is replaced."""
_AGE_COLUMN = {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}


def _printer_column(name: str, path: str, **extra_fields: Any) -> Object:
    return {"name": name, "type": "string", "jsonPath": path, **extra_fields}


def _condition_column(condition_type: str) -> Object:
    return _printer_column(condition_type, f'.status.conditions[?(@.type=="{condition_type}")].status')


_HOSTNAME_COLUMNS = (_printer_column("Hostnames", ".spec.hostnames"), _AGE_COLUMN)


async def crds_to_apply(api: rest.Client) -> list[Object]:
    """Return the CRDs that `up` must apply: all of them, or none.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    crds = build_crds()
    for crd in crds:
        try:
            if not is_managed_by_kubeforge(await api.get(CRDS, name_of(crd))):
                return []
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise
    return crds


def is_managed_by_kubeforge(crd: Object) -> bool:
    """Return whether KubeForge still manages a CRD. Our label survives an apply of upstream's CRD."""
    annotation_map = annotations_of(crd)
    return (
        _LABELS.items() <= labels_of(crd).items()
        and _LAST_APPLIED not in annotation_map
        and annotation_map.get(_CHANNEL) == "standard"
        and _parse_version(annotation_map.get(_BUNDLE_VERSION_ANNOTATION, "")) <= _parse_version(VERSION)
        and all(_has_kubeforge_schema(version) for version in crd.get("spec", {}).get("versions", ()))
    )


def _has_kubeforge_schema(version: Object) -> bool:
    """Upstream's schemas have their own descriptions. Ours had none before release 0.4."""
    description: str = version.get("schema", {}).get("openAPIV3Schema", {}).get("description", "")
    return not description or description.startswith(_NOTICE_PREFIX)


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(int(number) if number.isdigit() else 0 for number in version.removeprefix("v").split("."))


def build_crds() -> list[Object]:
    """Return all CRDs that `up` installs.

    Source: sigs.k8s.io/gateway-api, standard channel.
    """
    status = routes.route_status_schema()
    class_columns = (
        _printer_column("Controller", ".spec.controllerName"),
        _condition_column("Accepted"),
        _AGE_COLUMN,
        _printer_column("Description", ".spec.description", priority=1),
    )
    columns = (
        _printer_column("Class", ".spec.gatewayClassName"),
        _printer_column("Address", ".status.addresses[*].value"),
        _condition_column("Programmed"),
        _AGE_COLUMN,
    )
    set_columns = _condition_column("Accepted"), _condition_column("Programmed"), _AGE_COLUMN
    tls, tcp_schema = routes.stream_route_schema(has_hosts=True), routes.stream_route_schema(has_hosts=False)
    versions = ("v1", "v1beta1")
    return [
        _build_crd(
            "GatewayClass",
            *gateways.gateway_class_schemas(),
            class_columns,
            versions,
            short_name="gc",
            is_cluster=True,
        ),
        _build_crd("Gateway", *gateways.gateway_schemas(), columns, versions, short_name="gtw"),
        _build_crd("ListenerSet", *gateways.listener_set_schemas(), set_columns, short_name="lset"),
        _build_crd("HTTPRoute", routes.http_route_schema(), status, _HOSTNAME_COLUMNS, versions),
        _build_crd("GRPCRoute", routes.grpc_route_schema(), status, _HOSTNAME_COLUMNS),
        _build_crd("TLSRoute", tls, status),
        _build_crd("TCPRoute", tcp_schema, status),
        _build_crd(
            "ReferenceGrant",
            gateways.reference_grant_schema(),
            None,
            versions=("v1beta1", "v1"),
            short_name="refgrant",
        ),
        _build_crd(
            "BackendTLSPolicy",
            *policies.backend_tls_policy_schemas(),
            short_name="btlspolicy",
            labels=_DIRECT_POLICY_LABELS,
        ),
    ]


def _build_crd(
    kind: str,
    spec: Object,
    status: Object | None,
    columns: tuple[Object, ...] = (_AGE_COLUMN,),
    versions: tuple[str, ...] = ("v1",),
    *,
    short_name: str = "",
    is_cluster: bool = False,
    labels: Mapping[str, str] = _LABELS,
) -> Object:
    """Build a CRD. The first of `versions` is the storage version."""
    singular = kind.lower()
    plural = f"{singular}es" if singular.endswith("s") else f"{singular}s"
    if kind.endswith("Policy"):
        plural = f"{singular.removesuffix('y')}ies"
    fields = {"apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": {"type": "object"}}
    schema = parts.object_schema("spec", **fields, spec=spec, **({"status": status} if status else {}))
    schema["description"] = _NOTICE
    names = {"kind": kind, "listKind": f"{kind}List", "plural": plural, "singular": singular}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": f"{plural}.{parts.GROUP}",
            "labels": dict(labels),
            "annotations": {
                "api-approved.kubernetes.io": _API_APPROVAL_URL,
                _BUNDLE_VERSION_ANNOTATION: VERSION,
                _CHANNEL: "standard",
            },
        },
        "spec": {
            "group": parts.GROUP,
            "scope": "Cluster" if is_cluster else "Namespaced",
            "names": {
                **names,
                "categories": ["gateway-api"],
                **({"shortNames": [short_name]} if short_name else {}),
            },
            "versions": [
                {
                    "name": version,
                    "served": True,
                    "storage": version == versions[0],
                    "additionalPrinterColumns": list(columns),
                    "schema": {"openAPIV3Schema": schema},
                    **({"subresources": {"status": {}}} if status else {}),
                }
                for version in versions
            ],
        },
    }
