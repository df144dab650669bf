"""What the products of the platform suite know about their cluster, and where their charts come from."""

import contextlib
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.e2e.cluster import Cluster, Object

PREFIX = "10.93.7"
CONTROL_PLANE = {"cp1": f"{PREFIX}.11"}
WORKERS = {"w1": f"{PREFIX}.21", "w2": f"{PREFIX}.22", "w3": f"{PREFIX}.23"}


@dataclass
class Stack:
    """``sources`` has `charts/`, `manifests/` and `images/`. Without it, the official ones are used."""

    directory: Path
    sources: Path | None
    #: For servers on this computer. It is closed after the last test.
    cleanup: contextlib.ExitStack
    #: It exists once all add-ons are known.
    cluster: Cluster = field(init=False)
    host_address: str = f"{PREFIX}.1"
    #: Counts how often the products have been used, from 1.
    round: int = 1
    #: What earlier rounds have written, for later ones to check.
    memory: dict[str, Any] = field(default_factory=dict)

    def chart(self, name: str, *, repository: str, version: str) -> Object:
        """The start of an add-on's `chart`."""
        if self.sources:
            return {"name": str(self.sources / "charts" / name)}
        return {"name": name, "repository": repository, "version": version}

    def manifest(self, name: str, *, url: str, sha256: str) -> str | Object:
        """An entry of an add-on's `manifests`."""
        if not self.sources:
            return {"url": url, "sha256": sha256}
        path = self.sources / "manifests" / name
        return str(path if path.is_dir() else path.with_name(f"{name}.yaml"))

    def objects(self, name: str, *objects: Object) -> Object:
        """An add-on that consists of these objects."""
        path = self.directory / f"{name}.json"
        path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        return {"name": name, "manifests": [str(path)]}

    def namespace(self, name: str, level: str = "privileged") -> Object:
        """An add-on that creates a namespace with this Pod Security level."""
        metadata = {"name": name, "labels": {"pod-security.kubernetes.io/enforce": level}}
        return self.objects(
            f"{name}-namespace", {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}
        )
