"""CRD validation and status."""

import copy
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.apiserver.apiextensions import conditions, crd_info, crd_validation, structural
from control_plane.apiserver.registry.version_order import version_priority

NOW = datetime(2026, 1, 1, tzinfo=UTC)
SPEC = "spec.validation.openAPIV3Schema.properties[spec]"


def crd(schema: dict[str, Any] | None = None) -> dict[str, Any]:
    root = {"type": "object", "properties": {"spec": schema or {"type": "object"}}}
    names = {"plural": "tabs", "singular": "tab", "kind": "Tab", "listKind": "TabList"}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": root}}
    return {
        "metadata": {"name": "tabs.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": names,
            "versions": [version],
            "conversion": {"strategy": "None"},
        },
        "status": {"storedVersions": ["v1"]},
    }


def modified_crd(change: Callable[[dict[str, Any]], Any]) -> dict[str, Any]:
    obj = copy.deepcopy(crd())
    change(obj)
    return obj


def first_version(obj: dict[str, Any]) -> dict[str, Any]:
    entry: dict[str, Any] = obj["spec"]["versions"][0]
    return entry


def validation_errors(obj: dict[str, Any], old: dict[str, Any] | None = None) -> list[str]:
    if old is None:
        return [str(error) for error in crd_validation.validate(obj)]
    return [str(error) for error in crd_validation.validate_update(obj, old)]


def test_minimal_crd_is_valid() -> None:
    assert validation_errors(crd()) == []


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (
            lambda obj: (obj["spec"].update(group="example"), obj["metadata"].update(name="tabs.example")),
            'spec.group: Invalid value: "example": should be a domain with at least one dot',
        ),
        (
            lambda obj: obj["spec"].update(scope="Planet"),
            'spec.scope: Unsupported value: "Planet": supported values: "Cluster", "Namespaced"',
        ),
        (
            lambda obj: obj["spec"]["names"].update(listKind="Tab"),
            'spec.names.listKind: Invalid value: "Tab": kind and listKind may not be the same',
        ),
        (lambda obj: obj["spec"]["names"].pop("kind"), "spec.names.kind: Required value"),
        (
            lambda obj: obj["spec"].update(preserveUnknownFields=True),
            "spec.preserveUnknownFields: Invalid value: true: cannot set to true, set "
            "x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
        ),
        (
            lambda obj: first_version(obj).update(
                additionalPrinterColumns=[{"name": "A", "type": "x", "jsonPath": "a"}]
            ),
            'spec.additionalPrinterColumns[0].JSONPath: Invalid value: "a": must be a simple json path '
            "starting "
            "with .",
        ),
        (
            lambda obj: first_version(obj).update(
                subresources={"scale": {"specReplicasPath": ".status.a", "statusReplicasPath": ".status.b"}}
            ),
            'spec.subresources.scale.specReplicasPath: Invalid value: ".status.a": should be a json '
            "path under "
            ".spec",
        ),
        (
            lambda obj: first_version(obj).update(selectableFields=[{"jsonPath": ".spec"}]),
            'spec.selectableFields[0].jsonPath: Invalid value: ".spec": must point to a field of type '
            "string, "
            "boolean or integer. Enum string fields and strings with formats are allowed.",
        ),
        (
            lambda obj: first_version(obj).update(deprecationWarning="x"),
            'spec.versions[0].deprecationWarning: Invalid value: "x": can only be set for deprecated '
            "versions",
        ),
        (
            lambda obj: obj["spec"].update(conversion={"strategy": "Webhook"}),
            "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook",
        ),
        (
            lambda obj: obj["spec"].update(
                conversion={
                    "strategy": "Webhook",
                    "webhook": {
                        "clientConfig": {"url": "http://x/y"},
                        "conversionReviewVersions": ["v1"],
                    },
                }
            ),
            "spec.conversion.webhookClientConfig.url: Invalid value: \"http\": 'https' is the only "
            "allowed URL "
            "scheme; desired format: https://host[/path]",
        ),
        (
            lambda obj: (
                obj["spec"].update(group="a.k8s.io"),
                obj["metadata"].update(name="tabs.a.k8s.io"),
            ),
            "metadata.annotations[api-approved.kubernetes.io]: Required value: protected groups must "
            "have approval "
            'annotation "api-approved.kubernetes.io", see '
            "https://github.com/kubernetes/enhancements/pull/1111",
        ),
    ],
)
def test_invalid_crds_are_rejected(change: Callable[[dict[str, Any]], Any], problem: str) -> None:
    assert problem in validation_errors(modified_crd(change))


@pytest.mark.parametrize(
    ("schema", "problem"),
    [
        ({"properties": {}}, f"{SPEC}.type: Required value: must not be empty for specified object fields"),
        ({"type": "array"}, f"{SPEC}.items: Required value: must be specified"),
        (
            {"type": "object", "anyOf": [{"type": "object"}]},
            f"{SPEC}.anyOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            {"type": "object", "properties": {"a": {"type": "string"}}, "additionalProperties": False},
            f"{SPEC}.additionalProperties: Forbidden: additionalProperties and properties are mutual "
            f"exclusive",
        ),
        ({"type": "thing"}, f'{SPEC}.type: Unsupported value: "thing": supported values: "array", "boolean", '
                            '"integer", "number", "object", "string"'),
        ({"type": "array", "items": {"type": "string"}, "uniqueItems": True},
         f"{SPEC}.uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime "
         f"complexity becomes "
         "quadratic"),
        ({"type": "string", "pattern": "("},
         f"{SPEC}.pattern: Invalid value: \"(\": must be a valid regular expression, but isn't: "),
        ({"type": "object", "properties": {"a": {"type": "integer", "default": "x"}}},
         f'{SPEC}.properties[a].default: Invalid value: "string": '),
        ({"type": "object", "default": {"x": 1}},
         f'{SPEC}.default: Invalid value: {{"x":1}}: must not have unknown fields'),
        ({"type": "array", "items": {"type": "object", "properties": {"k": {"type": "string"}}},
          "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]},
         f"{SPEC}.items.properties[k].default: Required value: this property is in "
         f"x-kubernetes-list-map-keys, so "
         "it must have a default or be a required property"),
        ({"type": "object", "x-kubernetes-preserve-unknown-fields": False},
         f"{SPEC}.x-kubernetes-preserve-unknown-fields: Invalid value: false: must be true or undefined"),
        ({"type": "object", "x-kubernetes-embedded-resource": True},
         f"{SPEC}.properties: Required value: must not be empty if x-kubernetes-embedded-resource is "
         f"true without "
         "x-kubernetes-preserve-unknown-fields"),
        ({"x-kubernetes-int-or-string": True, "x-kubernetes-preserve-unknown-fields": True},
         f"{SPEC}.x-kubernetes-preserve-unknown-fields: Invalid value: true: must be false if "
         "x-kubernetes-int-or-string is true"),
        ({"type": "object", "$ref": "#/x"}, f"{SPEC}.$ref: Forbidden: $ref is not supported"),
        ({"type": "object", "x-kubernetes-validations": [{"rule": " "}]},
         f"{SPEC}.x-kubernetes-validations[0].rule: Required value: rule is not specified"),
        ({"type": "array", "items": {"type": "string", "x-kubernetes-validations": [{"rule": "self == "
                                                                                             "oldSelf"}]}},
         f'{SPEC}.items.x-kubernetes-validations[0].rule: Invalid value: "self == oldSelf": oldSelf '
         f'cannot be used '
         f"on the uncorrelatable portion of the schema within {SPEC}"),
        ({"type": "array", "items": {"type": "array", "items": {"type": "string"}},
          "x-kubernetes-validations": [{"rule": "self.all(x, x.all(y, y.contains('a')))"}]},
         f"{SPEC}.x-kubernetes-validations[0].rule: Forbidden: estimated rule cost exceeds budget by "
         f"factor of more "
         "than 100x"),
    ],
)  # fmt: skip
def test_invalid_crd_schemas_are_rejected(schema: dict[str, Any], problem: str) -> None:
    messages = validation_errors(crd(schema))
    assert [text for text in messages if text.startswith(problem)], messages


@pytest.mark.parametrize(
    "schema",
    [
        {"x-kubernetes-int-or-string": True, "anyOf": [{"type": "integer"}, {"type": "string"}]},
        {"x-kubernetes-int-or-string": True,
         "allOf": [{"anyOf": [{"type": "integer"}, {"type": "string"}]}, {"maxLength": 3}]},
        {"type": "object", "properties": {"a": {"type": "string"}}, "oneOf": [{"required": ["a"]}]},
        {"x-kubernetes-preserve-unknown-fields": True},
    ],
)  # fmt: skip
def test_structural_schemas_are_accepted(schema: dict[str, Any]) -> None:
    assert validation_errors(crd(schema)) == []


def test_root_metadata_schema_may_only_restrict_name() -> None:
    names = {"type": "object", "properties": {"name": {"type": "string", "maxLength": 3}}}
    root = {"type": "object", "properties": {"metadata": names}}
    assert structural.validate(root, "s") == []
    labels = {"type": "object", "properties": {"labels": {"type": "object"}}}
    (error,) = structural.validate({"type": "object", "properties": {"metadata": labels}}, "s")
    assert str(error).startswith(
        "s.properties[metadata]: Forbidden: must not specify anything other than name"
    )


def test_immutable_crd_fields_cannot_change_once_established() -> None:
    old = crd()
    old["status"]["conditions"] = [{"type": "Established", "status": "True"}]
    new = copy.deepcopy(old)
    new["spec"]["scope"] = "Cluster"
    new["spec"]["names"]["kind"] = "Other"
    assert validation_errors(new, old) == [
        'spec.scope: Invalid value: "Cluster": field is immutable',
        'spec.names.kind: Invalid value: "Other": field is immutable',
    ]
    old["status"]["conditions"] = []
    assert validation_errors(new, old) == []


def reconcile_conditions(obj: dict[str, Any], *other_crds: dict[str, Any]) -> dict[str, Any]:
    obj["status"] = conditions.desired_status(obj, list(other_crds), NOW)
    return {item["type"]: (item["status"], item["reason"]) for item in obj["status"]["conditions"]}


def test_crd_names_are_accepted_before_it_is_established() -> None:
    obj = crd()
    assert reconcile_conditions(obj) == {
        "NamesAccepted": ("True", "NoConflicts"),
        "Established": ("False", "Installing"),
    }
    assert reconcile_conditions(obj) == {
        "NamesAccepted": ("True", "NoConflicts"),
        "Established": ("True", "InitialNamesAccepted"),
    }
    settled = copy.deepcopy(obj["status"])
    reconcile_conditions(obj)
    assert obj["status"] == settled


@pytest.mark.parametrize(
    ("names", "reason"),
    [
        ({"singular": "tab"}, "SingularConflict"),
        ({"shortNames": ["tab"]}, "ShortNamesConflict"),
        ({"kind": "Tab"}, "KindConflict"),
        ({"listKind": "TabList"}, "ListKindConflict"),
    ],
)
def test_crd_names_used_by_another_crd_are_reported_as_conflicts(names: dict[str, Any], reason: str) -> None:
    first = crd()
    reconcile_conditions(first)
    second = crd()
    second["metadata"]["name"] = "others.example.com"
    second["spec"]["names"] = {
        "plural": "others", "singular": "other", "kind": "Other", "listKind": "OtherList", **names,
    }  # fmt: skip
    states = reconcile_conditions(second, first)
    assert states == {"NamesAccepted": ("False", reason), "Established": ("False", "NotAccepted")}
    assert reconcile_conditions(second)["NamesAccepted"] == ("True", "NoConflicts")


def test_first_crd_keeps_conflicting_name() -> None:
    first = crd()
    reconcile_conditions(first)
    reconcile_conditions(first)
    second = copy.deepcopy(first)
    second["metadata"]["name"] = "others.example.com"
    assert reconcile_conditions(first, second)["NamesAccepted"] == ("True", "NoConflicts")


@pytest.mark.parametrize(
    ("annotation", "state"),
    [
        (None, ("False", "MissingAnnotation")),
        ("https://github.com/kubernetes/kubernetes/pull/1", ("True", "ApprovedAnnotation")),
        ("unapproved, experimental", ("False", "UnapprovedAnnotation")),
        ("yes", ("False", "InvalidAnnotation")),
    ],
)
def test_protected_api_groups_require_approval_annotation(
    annotation: str | None, state: tuple[str, str]
) -> None:
    obj = crd()
    obj["spec"]["group"] = "tabs.k8s.io"
    if annotation:
        obj["metadata"]["annotations"] = {"api-approved.kubernetes.io": annotation}
    assert reconcile_conditions(obj)["KubernetesAPIApprovalPolicyConformant"] == state


def test_non_structural_schema_sets_condition() -> None:
    old = crd({"properties": {}})
    old["spec"]["preserveUnknownFields"] = True
    states = reconcile_conditions(old)
    assert states["NonStructuralSchema"] == ("True", "Violations")
    (message,) = (
        entry["message"] for entry in old["status"]["conditions"] if entry["reason"] == "Violations"
    )
    assert message == (
        "[spec.versions[0].schema.openAPIV3Schema.properties[spec].type: Required value: must not be empty "
        "for specified object fields, spec.preserveUnknownFields: Invalid value: true: must be false]"
    )


def test_crd_parsing_uses_accepted_names() -> None:
    obj = crd()
    reconcile_conditions(obj)
    obj["spec"]["names"]["shortNames"] = ["late"]
    parsed = crd_info.parse(obj)
    assert parsed.short_names == ()
    assert parsed.prefix == "example.com/tabs"
    resource = parsed.resource(parsed.versions[0])
    assert (resource.list_kind, resource.storage_version) == ("TabList", "example.com/v1")


def test_crd_versions_sort_by_kubernetes_version_priority() -> None:
    order = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"]
    assert sorted(reversed(order), key=version_priority) == order


@pytest.mark.parametrize(
    ("others", "advice"),
    [(["v1", "v2", "v3beta1"], "; use example.com/v2 Tab"), (["v1alpha1"], "")],
)
def test_deprecation_warning_recommends_best_newer_version(others: list[str], advice: str) -> None:
    obj = crd()
    old = {**first_version(obj), "name": "v1beta1", "deprecated": True, "storage": False}
    obj["spec"]["versions"] = [old, *({**first_version(obj), "name": name} for name in others)]
    parsed = crd_info.parse(obj)
    assert parsed.versions[0].deprecation == f"example.com/v1beta1 Tab is deprecated{advice}"


@pytest.mark.parametrize(
    "schema",
    [
        {"type": "string", "format": "hostname", "default": "1.2.3.4"},
        {"type": "object", "$schema": "http://json-schema.org/schema#"},
    ],
    ids=["default", "dialect"],
)
def test_crd_that_an_earlier_release_accepted_can_still_be_updated(schema):
    changed = crd({**schema, "description": "new"})
    assert validation_errors(changed)
    assert validation_errors(changed, crd(schema)) == []


def test_stored_crd_keeps_its_rule_costs_below_an_object_with_additional_properties():
    rules = [{"rule": "self.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')"}]
    name = {"type": "string", "maxLength": 253, "x-kubernetes-validations": rules}
    stored = crd({"type": "object", "properties": {"name": name}, "additionalProperties": True})
    assert "exceeds budget" in validation_errors(stored)[0]
    labeled = stored | {"metadata": stored["metadata"] | {"labels": {"a": "b"}}}
    assert validation_errors(labeled, stored) == []
