"""Undoes a test's writes by deleting new objects and restoring cluster-scoped ones.

The writes and their responses come from the server's audit log, so a read-only test costs one file read.

Source: k8s.io/apiserver/pkg/apis/audit/v1 (the form of events).
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from control_plane.api import url_paths
from kubeforge.testing import removal
from kubeforge.testing.client import ApiError, Client

NAMESPACE = "kubeforge-tests"
_WRITES = ["create", "update", "patch", "delete", "deletecollection"]
_LOG_MAX_SIZE_MB = 1_000_000  # megabytes; the log is gone with the cluster
_AGGREGATED_DISCOVERY = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
_MAX_ATTEMPTS = 5
_NAMESPACES = "/api/v1/namespaces"
#: Fields that the server sets.
_SERVER_SET_FIELDS = ("uid", "resourceVersion", "creationTimestamp", "generation", "selfLink")


def prepare_audit_log_flags(log: Path) -> tuple[str, ...]:
    """Write the audit policy, and return the `control_plane.dev` flags that enable the audit log."""
    ignored_resources = [
        {"group": "authentication.k8s.io"},
        {"group": "authorization.k8s.io"},
        {"group": "", "resources": ["events"]},
        {"group": "events.k8s.io"},
    ]
    rule = {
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
                "rules": [{"level": "None", "resources": ignored_resources}, rule, {"level": "None"}],
            }
        )
    )
    log.touch(mode=0o600)
    options = {"policy-file": policy, "log-path": log, "log-maxsize": _LOG_MAX_SIZE_MB}
    return tuple(f"--kube-apiserver-arg=audit-{name}={value}" for name, value in options.items())


class Touched(NamedTuple):
    """A written object: its collection's path in the API version used, and its name."""

    collection: str
    name: str

    @property
    def path(self) -> str:
        return f"{self.collection}/{url_paths.segment(self.name, 'resource name')}"


class Journal:
    """Tracks the writes of one worker's tests, which authenticate as `user`."""

    def __init__(self, log: Path, user: str, client: Client, namespaces: removal.Namespaces) -> None:
        self._user = user
        self._client = client
        self._namespace_deleter = namespaces
        self._audit_log_file = log.open("rb")
        self._partial_line = b""
        #: Cluster-wide objects as they are before a test, by resource and name.
        self._baseline_objects = dict(self._list_cluster_scoped_objects())

    def close(self) -> None:
        self._audit_log_file.close()

    def begin(self) -> None:
        """Take all writes so far as the baseline, because wider-scoped fixtures made them."""
        for event in self._read_write_events():
            if not _is_namespaced(event):
                for written_object in _written_objects(event):
                    self._baseline_objects[_object_key(event, written_object)] = self._client.get_or_none(
                        written_object.path
                    )

    def undo_writes(self) -> None:
        """Undo the writes since `begin`, in reverse order.

        Raises: ApiError, OSError, TimeoutError.
        """
        created_objects: dict[Touched, None] = {}
        changed_objects: dict[Touched, Any] = {}
        for event in self._read_write_events():
            for written_object in _written_objects(event):
                baseline_obj = (
                    None
                    if _is_namespaced(event)
                    else self._baseline_objects.get(_object_key(event, written_object))
                )
                if baseline_obj is not None:
                    changed_objects[written_object] = baseline_obj
                elif event["responseStatus"]["code"] == 201 and "subresource" not in event["objectRef"]:
                    created_objects[written_object] = None
        for written_object in reversed(created_objects):
            if written_object.collection == _NAMESPACES:
                self._namespace_deleter.remove(written_object.name)
                continue
            removal.remove(self._client, written_object.path)
            if written_object.collection.endswith("/customresourcedefinitions"):
                removal.wait_until_deleted(self._client, written_object.path)  # the next test may recreate it
        for written_object, baseline_obj in changed_objects.items():
            for attempts_left in reversed(range(_MAX_ATTEMPTS)):
                try:
                    self._restore_object(written_object, baseline_obj)
                    break
                except ApiError as error:  # controllers write it too
                    if error.code != 409 or not attempts_left:
                        raise

    def _restore_object(self, written_object: Touched, baseline_obj: dict[str, Any]) -> None:
        live_obj = self._client.get_or_none(written_object.path)
        if live_obj is not None and "deletionTimestamp" in live_obj["metadata"]:
            removal.remove(self._client, written_object.path)
            removal.wait_until_deleted(self._client, written_object.path)
            live_obj = None
        metadata = {
            key: value for key, value in baseline_obj["metadata"].items() if key not in _SERVER_SET_FIELDS
        }
        if live_obj is None:
            live_obj = self._client("POST", written_object.collection, {**baseline_obj, "metadata": metadata})
        else:
            metadata["resourceVersion"] = live_obj["metadata"]["resourceVersion"]
            live_obj = self._client("PUT", written_object.path, {**baseline_obj, "metadata": metadata})
        if "status" in baseline_obj and live_obj.get("status") != baseline_obj["status"]:
            self._client(
                "PUT", f"{written_object.path}/status", {**live_obj, "status": baseline_obj["status"]}
            )

    def _read_write_events(self) -> Iterator[dict[str, Any]]:
        """Yield this worker's successful writes since the last call."""
        lines = (self._partial_line + self._audit_log_file.read()).split(b"\n")
        self._partial_line = lines.pop()
        for line in lines:
            event = json.loads(line)
            succeeded = event["responseStatus"]["code"] < 300 and "dryRun=" not in event["requestURI"]
            if succeeded and event["user"]["username"] == self._user:
                yield event

    def _list_cluster_scoped_objects(self) -> Iterator[tuple[str, Any]]:
        """Every cluster-wide object that can be written."""
        for prefix in ("/api", "/apis"):
            for group in self._client("GET", prefix, accept=_AGGREGATED_DISCOVERY)["items"]:
                name = group["metadata"].get("name", "")
                version = group["versions"][0]
                for resource in version.get("resources", ()):
                    if resource["scope"] == "Namespaced" or not {"list", "create"} <= set(resource["verbs"]):
                        continue
                    base_path = f"{prefix}/{name}" if name else prefix
                    listing = self._client("GET", f"{base_path}/{version['version']}/{resource['resource']}")
                    type_meta = {
                        "apiVersion": listing["apiVersion"],
                        "kind": resource["responseKind"]["kind"],
                    }
                    for item in listing["items"]:
                        yield (
                            f"{resource['resource']}.{name}/{item['metadata']['name']}",
                            {**item, **type_meta},
                        )


def _object_key(event: dict[str, Any], written_object: Touched) -> str:
    object_ref = event["objectRef"]
    return f"{object_ref['resource']}.{object_ref.get('apiGroup', '')}/{written_object.name}"


def _is_namespaced(event: dict[str, Any]) -> bool:
    object_ref = event["objectRef"]
    return bool(object_ref.get("namespace")) and object_ref["resource"] != "namespaces"


def _written_objects(event: dict[str, Any]) -> Iterator[Touched]:
    """Yield the objects that an audit event changed."""
    object_ref = event["objectRef"]
    response = event.get("responseObject") or {}
    group = object_ref.get("apiGroup", "")
    base_path = url_paths.group_version(group, object_ref["apiVersion"])
    if _is_namespaced(event):
        base_path += f"/namespaces/{object_ref['namespace']}"
    if event["verb"] == "deletecollection":
        names = [item["metadata"]["name"] for item in response.get("items") or ()]
    else:
        names = [object_ref.get("name") or response.get("metadata", {}).get("name")]
    for name in names:
        if name:
            yield Touched(f"{base_path}/{object_ref['resource']}", name)
