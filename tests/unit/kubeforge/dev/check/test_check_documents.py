import codecs

import pytest

from kubeforge.dev.check import documents, sources
from kubeforge.dev.check.model import Finding

_MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\n"


def _read(data: bytes | str, **extra: object) -> list[documents.Manifest | Finding]:
    content = data.encode() if isinstance(data, str) else data
    return list(documents.read(sources.ManifestText(path="a.yaml", data=content, **extra)))  # type: ignore[arg-type]


def _manifests(data: bytes | str, **extra: object) -> list[documents.Manifest]:
    results = _read(data, **extra)
    assert all(isinstance(item, documents.Manifest) for item in results), results
    return [item for item in results if isinstance(item, documents.Manifest)]


def test_manifest_fields_map_to_line_numbers() -> None:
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
def test_manifests_with_different_encodings_and_line_ends_are_read(data: bytes) -> None:
    results = _manifests(data)
    assert {item.kind for item in results} == {"ConfigMap"}
    assert [item.line() for item in results] == [1, 6][: len(results)]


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
def test_invalid_manifest_is_reported_with_line_number(text: str, line: int, message: str) -> None:
    (finding,) = [item for item in _read(text) if isinstance(item, Finding)]
    assert finding.line == line
    assert finding.message.startswith(message)


def test_non_utf8_file_is_reported() -> None:
    (finding,) = _read(_MAP.encode() + b"data: {a: \xe9}\n")
    assert isinstance(finding, Finding)
    assert finding.line == 5 and finding.message.startswith("not UTF-8: the byte 0xe9 belongs to another")


def test_list_items_are_read_as_separate_manifests() -> None:
    items = "- apiVersion: v1\n  kind: Secret\n- apiVersion: v1\n  kind: Pod\n"
    text = f"apiVersion: v1\nkind: List\nitems:\n{items}"
    first, second = _manifests(text)
    assert (first.kind, first.line(), first.line("kind")) == ("Secret", 4, 5)
    assert (second.kind, second.line(), second.line("kind")) == ("Pod", 6, 7)


def test_non_kubernetes_yaml_is_skipped_only_in_directories() -> None:
    compose = "services:\n  web: {image: nginx}\n"
    assert _read(compose) == []
    assert len(_read(compose, named=True)) == 1


def test_rendered_helm_documents_point_to_source_template() -> None:
    text = f"---\n# Source: app/templates/map.yaml\n{_MAP}"
    (manifest,) = _manifests(text, rendered=True, chart="charts/app")
    assert (manifest.path, manifest.line("metadata.name")) == ("charts/app/templates/map.yaml", 1)
