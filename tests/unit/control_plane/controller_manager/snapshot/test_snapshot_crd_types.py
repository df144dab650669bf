"""The TypedDicts of the snapshot CRDs."""

import typing
from pathlib import Path

import jinja2
import pytest
import yaml

from control_plane.controller_manager.snapshot import crd_types

ADDONS = Path(__file__).parents[5] / "templates/addons"


def typed_fields(annotation):
    """Returns the nested field names of a type. The types of `api.v1` are plain dicts and have none."""
    if typing.get_origin(annotation) is list:
        return typed_fields(typing.get_args(annotation)[0])
    if not typing.is_typeddict(annotation):
        return {}
    return {name: typed_fields(field) for name, field in typing.get_type_hints(annotation).items()}


def schema_fields(schema):
    """Returns the nested field names of a schema, without those of references and selectors."""
    built_in = ("volumeSnapshotRef", "volumeGroupSnapshotRef", "selector")
    properties = schema.get("items", schema).get("properties", {})
    return {name: {} if name in built_in else schema_fields(field) for name, field in properties.items()}


@pytest.mark.parametrize("template", ["64-snapshots.yaml.j2", "64-group-snapshots.yaml.j2"])
def test_snapshot_types_have_the_fields_of_their_crds(template):
    manifest = jinja2.Template((ADDONS / template).read_text()).render(node_storage=True)
    crds = list(yaml.safe_load_all(manifest))
    assert len(crds) == 3
    for crd in crds:
        schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
        assert typed_fields(getattr(crd_types, crd["spec"]["names"]["kind"])) == schema_fields(schema)
