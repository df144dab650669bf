"""Multiple versions of a custom resource, with and without a conversion webhook over TLS."""

import base64
import copy
import http.server
import json
import ssl
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.apiextensions.crds import CRDS
from tests.component.apiserver.running_server import Client, Launcher, RunningServer

APPLY = {"Content-Type": "application/apply-patch+yaml"}


class ConversionWebhook:
    """v1 has ``spec.cronSpec``, v2 has ``spec.minute`` and ``spec.rest``."""

    def __init__(self, launcher: Launcher) -> None:
        self.reviews: list[dict[str, Any]] = []
        #: Changes the whole answer (failures).
        self.corrupt_response: Any = None
        webhook = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def log_message(self, format: str, *args: Any) -> None:
                """Logs nothing."""

            def do_POST(self) -> None:
                review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                webhook.reviews.append(review)
                data = json.dumps(webhook.answer(review)).encode()
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

        certificate, key = launcher.authority.issue("conversion", usage="server")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        self.server.socket = context.wrap_socket(
            self.server.socket, server_side=True, do_handshake_on_connect=False
        )
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.02,))
        self.thread.start()
        self.bundle = base64.b64encode(launcher.authority.cafile.read_bytes()).decode()

    def answer(self, review: dict[str, Any]) -> dict[str, Any]:
        request = review["request"]
        desired = request["desiredAPIVersion"]
        converted = []
        for obj in request["objects"]:
            spec = dict(obj["spec"])
            if desired.endswith("/v2"):
                spec["minute"], spec["rest"] = spec.pop("cronSpec").split(" ", 1)
            else:
                spec["cronSpec"] = f"{spec.pop('minute')} {spec.pop('rest')}"
            labels = {**obj["metadata"].get("labels", {}), "converted": "yes"}
            # What a webhook must not change is put right by the server.
            metadata = {**obj["metadata"], "labels": labels, "generation": 99, "finalizers": ["x/y"]}
            converted.append({**obj, "apiVersion": desired, "spec": spec, "metadata": metadata})
        response = {"uid": request["uid"], "convertedObjects": converted, "result": {"status": "Success"}}
        if self.corrupt_response is not None:
            self.corrupt_response(response)
        return {"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response}

    def conversion_spec(self) -> dict[str, Any]:
        config = {
            "url": f"https://127.0.0.1:{self.server.server_address[1]}/convert",
            "caBundle": self.bundle,
        }
        return {
            "strategy": "Webhook",
            "webhook": {"clientConfig": config, "conversionReviewVersions": ["v1"]},
        }

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()
        self.thread.join()


@pytest.fixture
def webhook(launcher: Launcher) -> Iterator[ConversionWebhook]:
    webhook = ConversionWebhook(launcher)
    yield webhook
    webhook.close()


def second_version() -> dict[str, Any]:
    spec = {
        "type": "object",
        "properties": {"minute": {"type": "string"}, "rest": {"type": "string"}, "image": {"type": "string"}},
    }
    schema = {"type": "object", "properties": {"spec": spec}}
    return {"name": "v2", "served": True, "storage": False, "schema": {"openAPIV3Schema": schema}}


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def test_conversion_without_webhook_changes_only_api_version(admin: Client, namespace: str) -> None:
    beta_version = crds.crd_version("v1beta1", storage=False, deprecated=True)
    crd_object = crds.crd(crds.crd_version(), beta_version)
    crds.create(admin, crd_object)
    group = crd_object["spec"]["group"]
    new, old = (f"/apis/{group}/{version}/namespaces/{namespace}/crontabs" for version in ("v1", "v1beta1"))
    assert [entry["version"] for entry in admin.get(f"/apis/{group}").json["versions"]] == ["v1", "v1beta1"]
    created = admin.post(old, crds.crontab("a", f"{group}/v1beta1"))
    assert created.status == 201
    warning = f"{group}/v1beta1 CronTab is deprecated; use {group}/v1 CronTab"
    assert created.headers["Warning"] == f'299 - "{warning}"'
    assert created.json["apiVersion"] == f"{group}/v1beta1"
    converted = admin.get(f"{new}/a").json
    assert converted["apiVersion"] == f"{group}/v1"
    assert {**created.json, "apiVersion": ""} == {**converted, "apiVersion": ""}
    listing = admin.get(old).json
    assert listing["apiVersion"] == listing["items"][0]["apiVersion"] == f"{group}/v1beta1"
    revision = converted["metadata"]["resourceVersion"]
    assert admin.merge_patch(f"{new}/a", {"spec": {"image": "x"}}).status == 200
    body = admin.get(f"{old}?watch=1&resourceVersion={revision}&timeoutSeconds=1").body
    (event,) = [json.loads(line) for line in body.splitlines()]
    assert event["object"]["apiVersion"] == f"{group}/v1beta1"
    # The storage version moves on: what is stored in the old one is read as the new.
    name = f"{CRDS}/{crd_object['metadata']['name']}"
    current = admin.get(name).json
    current["spec"]["versions"][0]["storage"], current["spec"]["versions"][1]["storage"] = False, True
    moved = admin.request("PUT", name, current)
    assert moved.status == 200
    assert moved.json["status"]["storedVersions"] == ["v1", "v1beta1"]
    assert admin.get(f"{new}/a").json["spec"]["image"] == "x"
    assert admin.get(f"{old}/a").json["apiVersion"] == f"{group}/v1beta1"
    edited_crd = admin.get(name).json
    del edited_crd["spec"]["versions"][0]
    rejected = admin.request("PUT", name, edited_crd)
    assert rejected.status == 422
    assert "v1 was previously a storage version, and must remain in spec.versions" in rejected.json["message"]
    status = {"status": {"storedVersions": ["v1beta1"]}}
    assert admin.merge_patch(f"{name}/status", status).json["status"]["storedVersions"] == ["v1beta1"]
    edited_crd = admin.get(name).json
    del edited_crd["spec"]["versions"][0]
    assert admin.request("PUT", name, edited_crd).status == 200
    assert admin.get(f"{new}/a").status == 404
    assert admin.get(f"{old}/a").json["spec"]["image"] == "x"


def test_each_crd_version_serves_only_fields_of_its_own_schema(admin: Client, namespace: str) -> None:
    older = copy.deepcopy(crds.crd_version("v1alpha1", storage=False))
    fields = older["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]
    del fields["image"]
    fields["extra"] = {"type": "string", "default": "only here"}
    crd_object = crds.crd(crds.crd_version(), older)
    crds.create(admin, crd_object)
    group = crd_object["spec"]["group"]
    path = f"namespaces/{namespace}/crontabs"
    created = admin.post(f"/apis/{group}/v1alpha1/{path}", crds.crontab("a", f"{group}/v1alpha1"))
    assert created.status == 201
    # Stored as v1, which has no ``extra``; v1alpha1 has no ``image``.
    assert "extra" not in created.json["spec"]
    assert "image" not in created.json["spec"]
    assert admin.get(f"/apis/{group}/v1/{path}/a").json["spec"]["image"] == "busybox"
    (item,) = admin.get(f"/apis/{group}/v1alpha1/{path}").json["items"]
    assert item == created.json
    # Fields that were set through one version are owned, and applied, through the other.
    for version, spec in (("v1alpha1", {"cronSpec": "* * * * *"}), ("v1", {"image": "mine"})):
        body = {
            "apiVersion": f"{group}/{version}",
            "kind": "CronTab",
            "metadata": {"name": "b"},
            "spec": spec,
        }
        url = f"/apis/{group}/{version}/{path}/b?fieldManager={version}"
        assert admin.request("PATCH", url, body, APPLY).status in (200, 201)
    v1_object = admin.get(f"/apis/{group}/v1/{path}/b").json
    assert (v1_object["spec"]["cronSpec"], v1_object["spec"]["image"]) == ("* * * * *", "mine")
    body["spec"] = {"image": "mine", "cronSpec": "1 * * * *"}
    rejected = admin.request("PATCH", url, body, APPLY)
    assert rejected.status == 409
    assert rejected.json["message"].endswith('conflict with "v1alpha1": .spec.cronSpec')


def test_conversion_webhook_converts_objects_lists_and_watches(
    admin: Client, namespace: str, webhook: ConversionWebhook
) -> None:
    crd_object = crds.crd(crds.crd_version(), second_version(), conversion=webhook.conversion_spec())
    crds.create(admin, crd_object)
    group = crd_object["spec"]["group"]
    v1_path, v2_path = (
        f"/apis/{group}/{version}/namespaces/{namespace}/crontabs" for version in ("v1", "v2")
    )
    for name in ("a", "b", "c"):
        assert admin.post(v1_path, crds.crontab(name, f"{group}/v1")).status == 201
    assert not webhook.reviews
    converted = admin.get(f"{v2_path}/a").json
    assert converted["spec"] == {"minute": "*", "rest": "* * * */5", "image": "busybox"}
    assert converted["metadata"]["generation"] == 1
    assert "finalizers" not in converted["metadata"]
    assert converted["metadata"]["labels"] == {"converted": "yes"}
    listing = admin.get(v2_path).json
    assert [item["spec"]["minute"] for item in listing["items"]] == ["*", "*", "*"]
    # One call for all that were not asked for before.
    assert [len(review["request"]["objects"]) for review in webhook.reviews] == [1, 2]
    selected = admin.get(f"{v2_path}?labelSelector=converted%3Dyes").json["items"]
    assert len(selected) == 3
    revision = listing["metadata"]["resourceVersion"]
    body = {
        "apiVersion": f"{group}/v2", "kind": "CronTab", "metadata": {"name": "d"},
        "spec": {"minute": "5", "rest": "* * * *"},
    }  # fmt: skip
    assert admin.post(v2_path, body).status == 201
    assert admin.get(f"{v1_path}/d").json["spec"]["cronSpec"] == "5 * * * *"
    assert admin.merge_patch(f"{v2_path}/d", {"spec": {"minute": "6"}}).json["spec"]["minute"] == "6"
    assert admin.get(f"{v1_path}/d").json["spec"]["cronSpec"] == "6 * * * *"
    events = admin.get(f"{v2_path}?watch=1&resourceVersion={revision}&timeoutSeconds=1").body.splitlines()
    assert [json.loads(line)["object"]["spec"]["minute"] for line in events] == ["5", "6"]
    applied = admin.request(
        "PATCH",
        f"{v2_path}/e?fieldManager=test",
        {**body, "metadata": {"name": "e"}},
        {"Content-Type": "application/apply-patch+yaml"},
    )
    assert applied.status == 201
    assert admin.get(f"{v1_path}/e").json["spec"]["cronSpec"] == "5 * * * *"
    assert admin.request("DELETE", f"{v2_path}/d").status == 200
    metrics = admin.get("/metrics").body.decode()
    assert f'apiserver_crd_webhook_conversion_duration_seconds_count{{crd_name="crontabs.{group}"' in metrics


@pytest.mark.parametrize(
    ("spoil", "text"),
    [
        pytest.param(
            lambda response: response.update(result={"status": "Failure", "message": "no way"}),
            "no way",
            id="refused",
        ),
        pytest.param(
            lambda response: response.update(uid="other"), 'expected response.uid="', id="other-request"
        ),
        pytest.param(
            lambda response: response.update(convertedObjects=[]),
            "returned 0 objects, expected 1",
            id="too-few",
        ),
        pytest.param(
            lambda response: response["convertedObjects"][0]["metadata"].update(name="z"),
            "must have the same name: a != z",
            id="renamed",
        ),
        pytest.param(
            lambda response: response["convertedObjects"][0].update(apiVersion="v1"),
            "received v1",
            id="version",
        ),
    ],
)
def test_invalid_conversion_webhook_response_returns_500(
    admin: Client, namespace: str, webhook: ConversionWebhook, spoil: Any, text: str
) -> None:
    crd_object = crds.crd(crds.crd_version(), second_version(), conversion=webhook.conversion_spec())
    crds.create(admin, crd_object)
    group = crd_object["spec"]["group"]
    path = f"namespaces/{namespace}/crontabs"
    assert admin.post(f"/apis/{group}/v1/{path}", crds.crontab("a", f"{group}/v1")).status == 201
    webhook.corrupt_response = spoil
    failed = admin.get(f"/apis/{group}/v2/{path}/a")
    assert failed.status == 500
    message = failed.json["message"]
    assert message.startswith(f"conversion webhook for {group}/v1, Kind=CronTab ")
    assert text in message
    webhook.close()
    assert admin.get(f"/apis/{group}/v2/{path}/a").status == 500
    assert admin.get(f"/apis/{group}/v1/{path}/a").status == 200


def test_large_list_is_converted_in_several_reviews(
    admin: Client, namespace: str, webhook: ConversionWebhook
) -> None:
    crd_object = crds.crd(crds.crd_version(), second_version(), conversion=webhook.conversion_spec())
    crds.create(admin, crd_object)
    group = crd_object["spec"]["group"]
    v1_path, v2_path = (f"/apis/{group}/{name}/namespaces/{namespace}/crontabs" for name in ("v1", "v2"))
    for number in range(18):
        body = crds.crontab(f"c{number}", f"{group}/v1", image="x" * 1_000_000)
        assert admin.post(v1_path, body).status == 201
    assert len(admin.get(f"{v2_path}?fieldSelector=metadata.name%3Dc7").json["items"]) == 1
    assert [len(review["request"]["objects"]) for review in webhook.reviews] == [1]
    assert len(admin.get(v2_path).json["items"]) == 18
    assert admin.request("DELETE", v2_path).status == 200


def test_apply_in_a_new_version_keeps_fields_that_the_previous_version_lacks(
    admin: Client, namespace: str
) -> None:
    older = copy.deepcopy(crds.crd_version("v1alpha1", storage=False))
    del older["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["color"]
    crd_object = crds.crd(crds.crd_version(), older)
    crds.create(admin, crd_object)
    group = crd_object["spec"]["group"]
    for version, spec in ("v1alpha1", {"note": "old"}), ("v1", {"color": "red"}):
        url = f"/apis/{group}/{version}/namespaces/{namespace}/crontabs/a?fieldManager=me"
        applied = admin.request("PATCH", url, crds.crontab("a", f"{group}/{version}", **spec), APPLY).json
    assert (applied["spec"].get("color"), applied["spec"].get("note")) == ("red", None)


def test_blank_ca_bundle_selects_the_system_cas(
    launch: Launcher, launcher: Launcher, webhook: ConversionWebhook, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(launcher.authority.cafile))
    admin = launch().admin
    webhook.bundle = base64.b64encode(b"\n").decode()
    crd_object = crds.crd(crds.crd_version(), second_version(), conversion=webhook.conversion_spec())
    crds.create(admin, crd_object)
    group, path = crd_object["spec"]["group"], "namespaces/default/crontabs"
    assert admin.post(f"/apis/{group}/v1/{path}", crds.crontab("a", f"{group}/v1")).status == 201
    converted = admin.get(f"/apis/{group}/v2/{path}/a")
    assert converted.status == 200, converted.body
    assert converted.json["spec"]["minute"] == "*"
