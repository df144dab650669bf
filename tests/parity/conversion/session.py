"""One scenario's CRD, its requests, and their normalized responses."""

import itertools
import json
import re
from collections.abc import Callable
from typing import Any

import httpx

from tests.parity.conversion.webhook import SIZE_FIELD, Object, Webhook
from tests.support.waiting import eventually

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
MERGE, APPLY = "application/merge-patch+json", "application/apply-patch+yaml"
_VOLATILE = {"uid", "resourceVersion", "time", "creationTimestamp", "deletionTimestamp", "continue"}
_REVISION = re.compile(r"revision=\d+")
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def _version(name: str) -> Object:
    """Each version has a field that the others lack, and its own default."""
    fields: Object = {field: {"type": "integer"} for field in SIZE_FIELD.values()}
    fields |= {
        field: {"type": "string"}
        for field in ("color", f"only-{name}", *(f"default-{other}" for other in SIZE_FIELD))
    }
    fields[f"default-{name}"]["default"] = "d"
    status = {"type": "object", "properties": {"ready": {"type": "integer"}}}
    schema = {
        "type": "object",
        "properties": {"spec": {"type": "object", "properties": fields}, "status": status},
    }
    path = f".spec.{SIZE_FIELD[name]}"
    return {
        "name": name,
        "served": True,
        "storage": name == "v1",
        "schema": {"openAPIV3Schema": schema},
        "selectableFields": [{"jsonPath": path}],
        "subresources": {
            "status": {},
            "scale": {"specReplicasPath": path, "statusReplicasPath": ".status.ready"},
        },
    }


class Session:
    """``outcome`` collects the responses in order."""

    def __init__(self, client: httpx.Client, webhook: Webhook, group: str, strategy: str) -> None:
        self.client, self.webhook, self.group = client, webhook, group
        self.outcome: dict[str, Any] = {}
        self.crd_path = f"{CRDS}/things.{group}"
        self._numbers = itertools.count()
        conversion: Object = {"strategy": strategy}
        if strategy == "Webhook":
            config = webhook.client_config(group)
            conversion["webhook"] = {"clientConfig": config, "conversionReviewVersions": ["v1"]}
        spec = {
            "group": group,
            "scope": "Cluster",
            "names": {"plural": "things", "kind": "Thing"},
            "versions": [_version(name) for name in SIZE_FIELD],
            "conversion": conversion,
        }
        client.post(CRDS, json={"metadata": {"name": f"things.{group}"}, "spec": spec}).raise_for_status()
        for version in SIZE_FIELD:
            eventually(lambda version=version: client.get(self.path(version)).is_success, "the CRD", 60)

    def path(self, version: str, rest: str = "") -> str:
        return f"/apis/{self.group}/{version}/things{rest}"

    def thing(
        self, version: str, name: str = "a", size: int | None = 1, spec: Object | None = None, **meta: Any
    ) -> Object:
        fields = ({} if size is None else {SIZE_FIELD[version]: size}) | (spec or {})
        header = {"apiVersion": f"{self.group}/{version}", "kind": "Thing"}
        return header | {"metadata": {"name": name, **meta}, "spec": fields}

    def send(
        self, method: str, version: str, rest: str = "", body: Any = None, content_type: str = MERGE
    ) -> Any:
        """Sends a request, records the response and returns its body."""
        headers = {"Content-Type": content_type if method == "PATCH" else "application/json"}
        content = None if body is None else json.dumps(body)

        def attempt() -> httpx.Response | None:
            """Upstream rejects requests while it switches to a changed CRD."""
            response = self.client.request(method, self.path(version, rest), content=content, headers=headers)
            return None if response.status_code in (429, 503) else response

        response = eventually(attempt, "a response", 60)
        is_json = response.headers["Content-Type"].startswith("application/json")
        documents = [json.loads(line) for line in response.text.splitlines()] if is_json else [{}]
        result = documents if "watch=" in rest else documents[0]
        shown = (
            result
            if response.is_success
            else documents[0].get("message")
            if response.status_code != 404
            else ""
        )
        self.note(f"{method} {version}{rest.partition('continue=')[0]}", [response.status_code, shown])
        return result

    def create(self, version: str, *arguments: Any, **keywords: Any) -> Any:
        return self.send("POST", version, body=self.thing(version, *arguments, **keywords))

    def apply(self, version: str, manager: str, size: int | None = 1, query: str = "", **spec: Any) -> None:
        body = self.thing(version, size=size, spec=spec)
        self.send("PATCH", version, f"/a?fieldManager={manager}{query}", body, APPLY)

    def note(self, label: str, value: Any) -> None:
        self.outcome[f"{next(self._numbers):02} {label}"] = self._normalize(value)

    def _normalize(self, value: Any) -> Any:
        if isinstance(value, dict):
            fields = {key: self._normalize(item) for key, item in value.items() if key not in _VOLATILE}
            if "managedFields" in fields:  # They are sorted by time.
                fields["managedFields"].sort(key=lambda entry: json.dumps(entry, sort_keys=True))
            return fields | {
                key: bool(value[key]) for key in ("continue", "deletionTimestamp") if value.get(key)
            }
        if isinstance(value, list):
            return [self._normalize(item) for item in value]
        if not isinstance(value, str):
            return value
        return _REVISION.sub("revision=N", _UUID.sub("UID", value.replace(self.group, "GROUP")))

    def edit_crd(self, edit: Callable[[Object], object]) -> None:
        """Changes the CRD's spec. A new short name shows when the server uses the change."""
        marker = f"n{next(self._numbers)}"

        def update() -> bool:
            crd = self.client.get(self.crd_path).json()
            edit(crd["spec"])
            crd["spec"]["names"]["shortNames"] = [marker]
            response = self.client.put(self.crd_path, json=crd)
            assert response.status_code in (200, 409), response.text
            return response.is_success

        eventually(update, "the CRD's update", 60)
        eventually(lambda: marker in self.client.get(f"/apis/{self.group}/v3").text, "the changed CRD", 60)

    def set_versions(self, **fields_by_version: Object) -> None:
        self.edit_crd(
            lambda spec: [
                version.update(fields_by_version.get(version["name"], {})) for version in spec["versions"]
            ]
        )

    def break_webhook(self, fault: Callable[[Object], object] | None = None) -> None:
        failure = {"result": {"status": "Failure", "message": "down"}}
        self.webhook.faults[self.group] = fault or (lambda review: review["response"].update(failure))
