"""Reading Helm's records."""

import base64
import json

from kubeforge import helm_records
from kubeforge.addons import release_secrets


def release(object_name):
    manifest = f"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {object_name}}}}}"
    record = json.dumps({"name": "parsed-once", "namespace": "shop", "version": 1, "manifest": manifest})
    data = base64.b64encode(base64.b64encode(record.encode())).decode()
    return release_secrets.Release(1, "deployed", {"data": {"release": data}})


def test_release_is_parsed_again_only_if_its_manifest_has_changed(monkeypatch):
    parsed, parse = [], helm_records.parse_objects
    monkeypatch.setattr(helm_records, "parse_objects", lambda text: parsed.append(text) or parse(text))
    assert [release(name).manifests[0]["metadata"]["name"] for name in "aab"] == ["a", "a", "b"]
    assert len(parsed) == 2
