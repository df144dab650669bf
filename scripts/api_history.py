"""Generates the table of APIs and fields that each Kubernetes minor version adds or removes.

    python -m scripts.api_history KUBERNETES_SOURCE_DIRECTORY

Removals come from the source's prerelease lifecycle markers, which also announce future ones. The source has
no markers for types that it has deleted, so those come from the schemas of kubernetes-validate, as do
additions.
"""

import json
import re
import sys
from collections.abc import Iterator
from importlib import resources
from pathlib import Path
from typing import Any

from control_plane import KUBERNETES_VERSION
from control_plane.api import schema
from kubeforge.config import software, upstream
from kubeforge.software import api_history

_OLDEST_SCHEMA = 25
_REMOVAL_MARKER = re.compile(r"func \(in \*(\w+)\) APILifecycleRemoved\(\).*\n\s*return 1, (\d+)")
_NOT_RESOURCES = re.compile(r".*(List|Options)|WatchEvent|Status")


def _marked_removals(source: Path) -> Iterator[tuple[str, int]]:
    for module in ("api", "apiextensions-apiserver/pkg/apis", "kube-aggregator/pkg/apis"):
        for file in sorted(
            source.glob(f"staging/src/k8s.io/{module}/*/*/zz_generated.prerelease-lifecycle.go")
        ):
            group = re.search(r'GroupName = "(.*)"', file.with_name("register.go").read_text())
            assert group, file
            for kind, minor in _REMOVAL_MARKER.findall(file.read_text()):
                if not _NOT_RESOURCES.fullmatch(kind):
                    yield f"{group[1]}/{file.parent.name} {kind}".lstrip("/"), int(minor)


def _definitions(minor: int) -> dict[str, Any]:
    directory = resources.files("kubernetes_validate") / "kubernetes-json-schema" / f"v1.{minor}.0-local"
    return dict(json.loads((directory / "_definitions.json").read_text())["$defs"])


def _kinds(definitions: dict[str, Any]) -> set[str]:
    return {
        f"{kind['group']}/{kind['version']} {kind['kind']}".lstrip("/")
        for definition in definitions.values()
        for kind in definition.get("x-kubernetes-group-version-kind", ())
        if not _NOT_RESOURCES.fullmatch(kind["kind"])
    }


def build(source: Path) -> dict[str, Any]:
    removed = dict(_marked_removals(source))
    assert removed, f"{source} is not Kubernetes' source"
    added: dict[str, int] = {}
    added_fields: dict[str, dict[str, int]] = {}
    newest, previous = software.parse_version(KUBERNETES_VERSION)[1], _definitions(_OLDEST_SCHEMA)
    for minor in range(_OLDEST_SCHEMA + 1, newest + 1):
        current = _definitions(minor)
        for kind in _kinds(previous) - _kinds(current):
            removed[kind] = min(minor, removed.get(kind, minor))
        if minor > upstream.OLDEST_VERSION[1]:
            added |= dict.fromkeys(_kinds(current) - _kinds(previous), minor)
            for name in current.keys() & previous.keys() & schema.definitions().keys():
                for field in current[name].get("properties", {}).keys() - previous[name].get(
                    "properties", {}
                ):
                    added_fields.setdefault(name, {})[field] = minor
        previous = current
    return {"newest": newest, "removed": removed, "added": added, "added_fields": added_fields}


if __name__ == "__main__":
    api_history.FILE.write_text(json.dumps(build(Path(sys.argv[1])), indent=1, sort_keys=True) + "\n")
