"""Seeded scenarios for custom resources. A name such as ``objects-17`` is also the seed.

| scenario | requests |
| --- | --- |
| ``objects-N`` | creates, replaces, patches and applies random objects under a random schema |
| ``schemas-N`` | creates CRDs with damaged schemas, as dry runs |
| ``cases`` | sends the requests of ``cases.py`` |
| ``format-NAME`` | validates a list of misspelled strings |
"""

import random
from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.parity.custom_resources import cases, schemas, strings, values

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
_DRY_RUN = "?dryRun=All"
_MERGE, _APPLY = "application/merge-patch+json", "application/apply-patch+yaml"
_JSON_PATCH = "application/json-patch+json"


class Request(NamedTuple):
    label: str
    method: str
    path: str
    body: Any
    content_type: str = "application/json"


class Scenario(NamedTuple):
    """If there is a ``crd``, it is created first, and the requests are sent only if that succeeds."""

    crd: dict[str, Any] | None
    requests: list[Request]


def names(objects: int, damaged_schemas: int) -> list[str]:
    return [
        "cases",
        *(f"objects-{number}" for number in range(objects)),
        *(f"schemas-{number}" for number in range(damaged_schemas)),
        *(f"format-{name}" for name in strings.SAMPLES),
    ]


def generate(name: str) -> Scenario:
    kind, _, variant = name.partition("-")
    rng, group = random.Random(name), f"{name}.example.com"
    if kind == "cases":
        root = _root(cases.SPEC, status={"type": "object", schemas.PRESERVE: True})
        roots = [schemas.without_constraints(root), root, root | {"required": ["other"]}]
        return Scenario(_crd(group, roots, has_status=True), list(_case_requests(group)))
    if kind == "schemas":
        return Scenario(None, list(_damaged_crds(rng, group)))
    if kind == "format":
        samples = strings.SAMPLES[variant]
        texts = sorted({*samples, *(strings.misspell(rng, text) for text in samples for _ in range(60))})
        root = _root({"type": "array", "items": {"type": "string", "format": variant}})
        body = _thing(group, "v1", "a", {"spec": texts})
        return Scenario(_crd(group, [root]), [Request("list", "POST", _path(group, "v1") + _DRY_RUN, body)])
    root = _random_root(rng)
    crd = _crd(group, [schemas.without_constraints(root), root], has_status=rng.random() < 0.7)
    return Scenario(crd, list(_object_requests(rng, group, root)))


def _root(spec: schemas.Schema, **other_fields: schemas.Schema) -> schemas.Schema:
    return {"type": "object", "properties": {"spec": spec, **other_fields}}


def _random_root(rng: random.Random) -> schemas.Schema:
    root = _root(schemas.generate(rng, kind="object"), status=schemas.generate(rng, 2, kind="object"))
    rule = {"rule": "self.metadata.name != 'o1' && has(self.spec)"}
    return root | rng.choice(({}, {}, {}, {"required": ["status"]}, {schemas.RULES: [rule]}))


def _crd(group: str, roots: list[schemas.Schema], *, has_status: bool = False) -> dict[str, Any]:
    versions = [
        {"name": f"v{number}", "served": True, "storage": number == 1, "schema": {"openAPIV3Schema": root}}
        | ({"subresources": {"status": {}}} if has_status and number == len(roots) else {})
        for number, root in enumerate(roots, 1)
    ]
    spec = {"group": group, "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}}
    return {"metadata": {"name": f"things.{group}"}, "spec": spec | {"versions": versions}}


def _path(group: str, version: str) -> str:
    return f"/apis/{group}/{version}/things"


def _thing(group: str, version: str, name: str, content: dict[str, Any]) -> dict[str, Any]:
    return {"apiVersion": f"{group}/{version}", "kind": "Thing", "metadata": {"name": name}, **content}


def _case_requests(group: str) -> Iterator[Request]:
    path = _path(group, "v2")
    for number, spec in enumerate(cases.NEW):
        body = _thing(group, "v2", "new", {"spec": {"added": "", **spec}})
        yield Request(f"create {number}", "POST", path + _DRY_RUN, body)
    for name, spec in cases.STORED.items():
        yield Request(f"store {name}", "POST", _path(group, "v1"), _thing(group, "v1", name, {"spec": spec}))
    for number, (name, verb, spec) in enumerate(cases.CHANGES):
        target, body = f"{path}/{name}?fieldManager=m", _thing(group, "v2", name, {"spec": spec})
        yield Request(f"change {number}", "PATCH", target, body, _APPLY if verb == "apply" else _MERGE)
    # The same manager again, so that nothing but the value changes.
    yield Request("true to 1", "PATCH", f"{path}/o2?fieldManager=m", {"spec": {"anything": 1}}, _MERGE)
    yield Request("status alone", "PATCH", f"{_path(group, 'v3')}/o2/status", {"status": {"a": 1}}, _MERGE)
    for has_status in (False, True):
        crd = _crd(f"java.{group}", [cases.JAVA_DEFAULTS | {"type": "object"}], has_status=has_status)
        yield Request(f"java {has_status}", "POST", CRDS + _DRY_RUN, crd)


def _damaged_crds(rng: random.Random, group: str) -> Iterator[Request]:
    for number in range(25):
        root = _root(schemas.generate(rng, 2, kind="object"))
        label = f"{number} {schemas.damage(rng, root)}"
        yield Request(label, "POST", CRDS + _DRY_RUN, _crd(group, [root], has_status=rng.random() < 0.5))


def _object_requests(rng: random.Random, group: str, root: schemas.Schema) -> Iterator[Request]:
    """Objects are stored through v1, which has no constraints, so that updates through v2 need ratcheting."""

    def content(noise: float) -> dict[str, Any]:
        fields = root["properties"]
        return {name: values.generate(rng, schema, noise) or {} for name, schema in fields.items()}

    path = _path(group, "v2")
    for number in range(8):
        body = _thing(group, "v2", "new", content(0.08))
        yield Request(f"create {number}", "POST", path + _DRY_RUN, body)
    for name in ("o1", "o2", "o3"):
        stored = content(0)
        yield Request(f"store {name}", "POST", _path(group, "v1"), _thing(group, "v1", name, stored))
        yield Request(f"get {name}", "GET", f"{path}/{name}", None)
        for number in range(8):
            part = rng.choice(("spec", "spec", "status"))
            changed = values.change(rng, root["properties"][part], stored[part]) or {}
            target = f"{path}/{name}{rng.choice(('', '/status')) if part == 'status' else ''}{_DRY_RUN}"
            # The label makes it a change, whatever happens to the part.
            metadata = {"labels": {"changed": ""}}
            replacement = [
                {"op": "add", "path": f"/{part}", "value": changed},
                {"op": "add", "path": "/metadata/labels", "value": metadata["labels"]},
            ]
            configuration = _thing(group, "v2", name, {part: changed, "metadata": {"name": name, **metadata}})
            verb, query, body, content_type = rng.choice(
                (
                    ("merge", "", {part: changed, "metadata": metadata}, _MERGE),
                    ("apply", "&fieldManager=m&force=true", configuration, _APPLY),
                    *[("replace", "", replacement, _JSON_PATCH)] * 2,
                )
            )
            yield Request(f"{verb} {name} {number}", "PATCH", target + query, body, content_type)
