"""Helm records are decoded at a bounded cost, and never differently than Helm would decode them."""

import base64
import gzip
import json

import pytest

from kubeforge import helm_records

HEAD = "apiVersion: v1\nkind: ConfigMap\n"
ALIASES = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 10}]\n" for n in range(8))


def read(packed):
    record = helm_records.decode(helm_records.unpack(base64.b64encode(packed)))
    return helm_records.parse_objects(record.manifest)


def pack(**fields):
    return gzip.compress(json.dumps(fields).encode(), compresslevel=1)


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(lambda: pack(manifest=" " * helm_records.MAX_BYTES), id="gzip-expansion"),
        pytest.param(lambda: pack() + pack(), id="second-gzip-member"),
        pytest.param(lambda: b'{"chart":' + b"[" * 200_000, id="deep-json"),
        pytest.param(lambda: pack(manifest=HEAD + ALIASES), id="aliases"),
        pytest.param(
            lambda: pack(manifest=f"---\n{HEAD}a: &a {'x' * 9999}\nb: [{'*a,' * 90}]\n" * 50), id="sum"
        ),
        pytest.param(lambda: pack(manifest=HEAD + "a: " + "[" * 20_000 + "]" * 20_000), id="deep-yaml"),
        pytest.param(lambda: pack(manifest=HEAD + "a:\n" + "- 1\n" * 600_000), id="long-list"),
        pytest.param(lambda: pack(manifest="---\n" * 20_000), id="many-documents"),
        pytest.param(lambda: pack(manifest=1), id="wrong-type"),
        pytest.param(lambda: pack(manifest="", Manifest=HEAD), id="key-in-other-case"),
        pytest.param(lambda: pack(manifest=HEAD + "metadata: {name: ../a}"), id="path-as-name"),
        pytest.param(lambda: pack(manifest="kind: ConfigMap\nmetadata: {name: a}"), id="no-api-version"),
    ],
)
def test_malformed_helm_record_is_rejected(make):
    with pytest.raises(helm_records.Malformed):
        read(make())


@pytest.mark.parametrize(
    "text",
    [
        f"{HEAD}---{HEAD}metadata: {{name: a}}",
        f"{HEAD}items: [{{metadata: {{name: a}}}}]",
        "kind: List\nitems: [null, {apiVersion: v1, kind: ConfigMapList, items: [{metadata: {name: a}}]}]",
    ],
)
def test_helm_record_has_every_object_that_helm_would_find(text):
    found = read(pack(manifest=text))[-1]
    assert (found["kind"], found["metadata"]["name"]) == ("ConfigMap", "a")
