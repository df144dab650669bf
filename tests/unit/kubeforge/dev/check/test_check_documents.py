from __future__ import annotations

import codecs

import pytest

from kubeforge.dev.check import documents, sources
from kubeforge.dev.check.model import Finding

_MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n"


def _read(data: bytes | str, **more: object) -> list[documents.Manifest | Finding]:
    content = data.encode() if isinstance(data, str) else data
    return list(documents.read(sources.Text(path="a.yaml", data=content, **more)))  # type: ignore[arg-type]


def _manifests(data: bytes | str, **more: object) -> list[documents.Manifest]:
    found = _read(data, **more)
    assert all(isinstance(one, documents.Manifest) for one in found), found
    return [one for one in found if isinstance(one, documents.Manifest)]


def test_fields_are_found_by_their_lines() -> None:
    text = f"""# first
{_MAP}---
# second

apiVersion: v1
kind: Service
metadata:
  annotations:
    example.com/a.b: x
  labels: {{
    a: b}}
spec:
  ports:
  - port: 1
  - name: b
    port: 2
"""
    first, second = _manifests(text)
    assert (first.line(), second.line()) == (2, 9)
    lines = {
        "metadata.name": 11,
        "metadata.annotations[example.com/a.b]": 13,
        "metadata.annotations.example.com/a.b": 13,
        "metadata.labels.a": 15,
        "spec": 16,
        "spec.ports[7].port": 17,
        "spec.ports[0].protocol": 18,
        "spec.ports[1]": 19,
        "spec.ports[1].port": 20,
        "status": 9,
    }
    assert {field: second.line(field) for field in lines} == lines


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(codecs.BOM_UTF8 + _MAP.encode(), id="byte-order mark"),
        pytest.param((_MAP + "---\n" + _MAP).encode("utf-16"), id="UTF-16"),
        pytest.param((_MAP + "---\n" + _MAP).replace("\n", "\r\n").encode(), id="CRLF"),
        pytest.param(b'{\n\t"apiVersion": "v1",\n\t"kind": "ConfigMap"}', id="JSON with tabs"),
    ],
)
def test_files_are_read_as_people_save_them(data: bytes) -> None:
    found = _manifests(data)
    assert {one.kind for one in found} == {"ConfigMap"}
    assert [one.line() for one in found] == [1, 6][: len(found)]


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        (
            f"{_MAP}---\n{_MAP}data:\n\ta: b\n",
            11,
            "this line is indented with a tab; YAML allows only spaces",
        ),
        (f"{_MAP}data: {{a: b\n", 6, "did not find expected ',' or '}'"),
        (f"{_MAP}kind: Secret\n", 5, 'key "kind" already set in map'),
        (f"{_MAP}---\nkind: Secret\n", 6, "not a manifest: it has no apiVersion"),
        (f"{_MAP}---\njust words\n", 6, "not a manifest: expected a mapping with apiVersion and kind"),
        (
            "apiVersion: v1\nkind: List\nitems:\n- {}\n",
            1,
            "items[0]: not a manifest: it has no apiVersion and no kind",
        ),
    ],
)
def test_what_is_no_manifest_is_told_with_its_line(text: str, line: int, message: str) -> None:
    (found,) = [one for one in _read(text) if isinstance(one, Finding)]
    assert found.line == line
    assert found.message.startswith(message)


def test_old_encodings_are_told() -> None:
    (found,) = _read(_MAP.encode() + b"data: {a: \xe9}\n")
    assert isinstance(found, Finding)
    assert (found.line, found.message) == (5, "not UTF-8: the byte 0xe9 belongs to another encoding")


def test_items_of_lists_are_manifests() -> None:
    items = "- apiVersion: v1\n  kind: Secret\n- apiVersion: v1\n  kind: Pod\n"
    text = f"apiVersion: v1\nkind: List\nitems:\n{items}"
    first, second = _manifests(text)
    assert (first.kind, first.line(), first.line("kind")) == ("Secret", 4, 5)
    assert (second.kind, second.line(), second.line("kind")) == ("Pod", 6, 7)


def test_yaml_for_others_is_passed_over_in_folders_only() -> None:
    compose = "services:\n  web: {image: nginx}\n"
    assert _read(compose) == []
    assert len(_read(compose, named=True)) == 1


def test_rendered_documents_name_their_template() -> None:
    text = f"---\n# Source: app/templates/map.yaml\n{_MAP}"
    (found,) = _manifests(text, rendered=True, chart="charts/app")
    assert (found.path, found.line("metadata.name")) == ("charts/app/templates/map.yaml", 1)
