"""Undoes a test's writes by deleting new objects and restoring cluster-scoped ones.

The writes and their responses come from the server's audit log, so a read-only test costs one file read.

Source: k8s.io/apiserver/pkg/apis/audit/v1 (the form of events).
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from kubeforge.testing import removal
from kubeforge.testing.client import ApiError, Client

NAMESPACE = "kubeforge-tests"
_WRITES = ["create", "update", "patch", "delete", "deletecollection"]
_NEVER_ROTATED = 1_000_000  # megabytes; the log is gone with the cluster
_AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
_TRIES = 5
_NAMESPACES = "/api/v1/namespaces"
#: Fields that the server sets.
_OWN_FIELDS = ("uid", "resourceVersion", "creationTimestamp", "generation", "selfLink")


def flags(log: Path) -> tuple[str, ...]:
    """Write the audit policy, and return the `control_plane.dev` flags that enable the audit log."""
    passing = [
        {"group": "authentication.k8s.io"},
        {"group": "authorization.k8s.io"},
        {"group": "", "resources": ["events"]},
        {"group": "events.k8s.io"},
    ]
    noted = {
        "level": "RequestResponse",
        "verbs": _WRITES,
        "userGroups": [f"system:serviceaccounts:{NAMESPACE}"],
    }
    policy = log.with_name(f"{log.name}.policy")
    policy.write_text(
        json.dumps(
            {
                "apiVersion": "audit.k8s.io/v1",
                "kind": "Policy",
                "omitStages": ["RequestReceived"],
                "rules": [{"level": "None", "resources": passing}, noted, {"level": "None"}],
            }
        )
    )
    log.touch(mode=0o600)
    given = {"policy-file": policy, "log-path": log, "log-maxsize": _NEVER_ROTATED}
    return tuple(f"--kube-apiserver-arg=audit-{name}={value}" for name, value in given.items())


class Touched(NamedTuple):
    """A written object: its collection's path in the API version used, and its name."""

    collection: str
    name: str

    @property
    def path(self) -> str:
        return f"{self.collection}/{self.name}"


class Journal:
    """Tracks the writes of one worker's tests, which authenticate as `user`."""

    def __init__(self, log: Path, user: str, client: Client, namespaces: removal.Namespaces) -> None:
        self._user = user
        self._client = client
        self._namespaces = namespaces
        self._file = log.open("rb")
        self._rest = b""
        #: Cluster-wide objects as they are before a test, by resource and name.
        self._known = dict(self._all())

    def close(self) -> None:
        self._file.close()

    def begin(self) -> None:
        """Take all writes so far as the baseline, because wider-scoped fixtures made them."""
        for event in self._events():
            if not _is_namespaced(event):
                for one in _touched(event):
                    self._known[_key(event, one)] = self._client.has(one.path)

    def put_back(self) -> None:
        """Undo the writes since `begin`, in reverse order.

        Raises: ApiError, OSError, TimeoutError.
        """
        made: dict[Touched, None] = {}
        changed: dict[Touched, Any] = {}
        for event in self._events():
            for one in _touched(event):
                before = None if _is_namespaced(event) else self._known.get(_key(event, one))
                if before is not None:
                    changed[one] = before
                elif event["responseStatus"]["code"] == 201 and "subresource" not in event["objectRef"]:
                    made[one] = None
        for one in reversed(made):
            if one.collection == _NAMESPACES:
                self._namespaces.remove(one.name)
                continue
            removal.remove(self._client, one.path)
            if one.collection.endswith("/customresourcedefinitions"):
                removal.wait_gone(self._client, one.path)  # the next test may recreate it
        for one, before in changed.items():
            for left in reversed(range(_TRIES)):
                try:
                    self._restore(one, before)
                    break
                except ApiError as error:  # controllers write it too
                    if error.code != 409 or not left:
                        raise

    def _restore(self, one: Touched, before: dict[str, Any]) -> None:
        now = self._client.has(one.path)
        if now is not None and "deletionTimestamp" in now["metadata"]:
            removal.remove(self._client, one.path)
            removal.wait_gone(self._client, one.path)
            now = None
        metadata = {key: value for key, value in before["metadata"].items() if key not in _OWN_FIELDS}
        if now is None:
            now = self._client("POST", one.collection, {**before, "metadata": metadata})
        else:
            metadata["resourceVersion"] = now["metadata"]["resourceVersion"]
            now = self._client("PUT", one.path, {**before, "metadata": metadata})
        if "status" in before and now.get("status") != before["status"]:
            self._client("PUT", f"{one.path}/status", {**now, "status": before["status"]})

    def _events(self) -> Iterator[dict[str, Any]]:
        """Yield this worker's successful writes since the last call."""
        lines = (self._rest + self._file.read()).split(b"\n")
        self._rest = lines.pop()
        for line in lines:
            event = json.loads(line)
            done = event["responseStatus"]["code"] < 300 and "dryRun=" not in event["requestURI"]
            if done and event["user"]["username"] == self._user:
                yield event

    def _all(self) -> Iterator[tuple[str, Any]]:
        """Every cluster-wide object that can be written."""
        for prefix in ("/api", "/apis"):
            for group in self._client("GET", prefix, accept=_AGGREGATED)["items"]:
                name = group["metadata"].get("name", "")
                version = group["versions"][0]
                for resource in version.get("resources", ()):
                    if resource["scope"] == "Namespaced" or not {"list", "create"} <= set(resource["verbs"]):
                        continue
                    base = f"{prefix}/{name}" if name else prefix
                    found = self._client("GET", f"{base}/{version['version']}/{resource['resource']}")
                    kind = {"apiVersion": found["apiVersion"], "kind": resource["responseKind"]["kind"]}
                    for item in found["items"]:
                        yield f"{resource['resource']}.{name}/{item['metadata']['name']}", {**item, **kind}


def _key(event: dict[str, Any], one: Touched) -> str:
    about = event["objectRef"]
    return f"{about['resource']}.{about.get('apiGroup', '')}/{one.name}"


def _is_namespaced(event: dict[str, Any]) -> bool:
    about = event["objectRef"]
    return bool(about.get("namespace")) and about["resource"] != "namespaces"


def _touched(event: dict[str, Any]) -> Iterator[Touched]:
    """Yield the objects that an audit event changed."""
    about = event["objectRef"]
    answer = event.get("responseObject") or {}
    group = about.get("apiGroup", "")
    base = f"/apis/{group}/{about['apiVersion']}" if group else f"/api/{about['apiVersion']}"
    if _is_namespaced(event):
        base += f"/namespaces/{about['namespace']}"
    if event["verb"] == "deletecollection":
        names = [item["metadata"]["name"] for item in answer.get("items") or ()]
    else:
        names = [about.get("name") or answer.get("metadata", {}).get("name")]
    for name in names:
        if name:
            yield Touched(f"{base}/{about['resource']}", name)
