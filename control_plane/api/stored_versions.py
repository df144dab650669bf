"""Converts the objects that upstream's API server stores in another version than it serves.

Upstream still writes CRDs to etcd as v1beta1. Read as v1, such a CRD has no schema, and all fields of its
custom resources would be pruned.

Source: k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/{v1,v1beta1}/conversion.go.
"""

from typing import Final

from control_plane.api.meta import Object

CONVERTED_VERSIONS: Final = frozenset({"apiextensions.k8s.io/v1beta1", "apiregistration.k8s.io/v1beta1"})
_PER_VERSION_FIELDS: Final = {
    "validation": "schema",
    "subresources": "subresources",
    "additionalPrinterColumns": "additionalPrinterColumns",
    "selectableFields": "selectableFields",
}
"""v1beta1 has these at the top of the spec if all versions agree."""
_WEBHOOK_FIELDS: Final = {
    "webhookClientConfig": "clientConfig",
    "conversionReviewVersions": "conversionReviewVersions",
}


def to_v1(obj: Object) -> Object:
    """Return an object of one of the `CONVERTED_VERSIONS` versions as v1."""
    result = {**obj, "apiVersion": obj["apiVersion"].removesuffix("beta1")}
    if obj["kind"] == "CustomResourceDefinition":
        result["spec"] = _convert_crd_spec(dict(obj["spec"]))
    return result


def _convert_crd_spec(spec: Object) -> Object:
    per_version_fields = {new: spec.pop(old) for old, new in _PER_VERSION_FIELDS.items() if old in spec}
    single_version = {"name": spec.pop("version", ""), "served": True, "storage": True}
    spec["versions"] = [
        {**version, **per_version_fields} for version in spec.get("versions") or [single_version]
    ]
    for version in spec["versions"]:
        if columns := version.get("additionalPrinterColumns"):
            version["additionalPrinterColumns"] = [
                {key.replace("JSONPath", "jsonPath"): value for key, value in column.items()}
                for column in columns
            ]
    conversion = spec["conversion"] = dict(spec.get("conversion") or {"strategy": "None"})
    if webhook := {new: conversion.pop(old) for old, new in _WEBHOOK_FIELDS.items() if old in conversion}:
        conversion["webhook"] = webhook
    if spec.pop("preserveUnknownFields", True):
        spec["preserveUnknownFields"] = True
    return spec
