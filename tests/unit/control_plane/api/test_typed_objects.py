"""The generated TypedDicts."""

import gzip
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from control_plane.api import generate, generate_types, v1


def test_generated_type_stub_is_up_to_date():
    assert generate_types.STUB.read_text() == generate_types.render()


def test_definitions_and_published_schemas_are_current():
    stale = [
        path.name
        for path, text in generate.render().items()
        if gzip.decompress(path.read_bytes()).decode() != text
    ]
    assert not stale, "run python -m control_plane.api.generate"


def test_generating_types_rejects_different_definitions_with_one_name(monkeypatch):
    monkeypatch.setattr(generate_types, "_RENAMED", {})
    with pytest.raises(ValueError, match=r"io\.k8s\.api\.core\.v1\.ResourceClaim"):
        generate_types.render()


def test_generated_typed_dicts_keep_unknown_fields_at_runtime():
    assert msgspec.json.decode(b'{"newer": 1}', type=v1.Pod) == {"newer": 1}


def test_mypy_finds_misspelt_fields(tmp_path):
    shutil.copy(generate_types.STUB, tmp_path)
    plugin = Path(__file__).parents[4] / "scripts/mypy_fields.py"
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nplugins = {plugin}\n")
    code = """import v1
pod: v1.Pod
pod["spec"].get("nodeName")
pod["spec"]["nodename"]
(pod.get("status") or {}).get("podIp")
pod.get("metadata", {}).get("label")
workload: v1.Deployment | v1.StatefulSet
workload["spec"].get("minReadySeconds")
owner: v1.PartialObjectMetadata = workload
job: v1.Job
job["spec"].get("backOffLimit")
claim: v1.PersistentVolumeClaim
claim["spec"].get("storageClass")
"""
    result = subprocess.run(
        [sys.executable, "-m", "mypy", "-c", code], cwd=tmp_path, capture_output=True, text=True
    )
    errors = [line.split('"')[-2] for line in result.stdout.splitlines() if "error:" in line]
    assert errors == ["nodename", "podIp", "label", "backOffLimit", "storageClass"]
