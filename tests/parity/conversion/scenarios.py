"""Scenarios for a CRD with three versions, of which v1 is stored at first."""

import functools
from collections.abc import Callable
from typing import Any

from tests.parity.conversion.session import APPLY, Session
from tests.parity.conversion.webhook import Object
from tests.support.waiting import eventually


def round_trip(session: Session) -> None:
    session.create("v2", spec={"only-v2": "x", "color": "red"})
    for version in ("v1", "v2", "v3"):
        session.send("GET", version, "/a")
    session.send("PATCH", "v3", "/a", {"spec": {"amount": 2}})
    session.send("PATCH", "v2", "/a", {"metadata": {"labels": {"a": "b"}}})
    session.send("PUT", "v2", "/a", session.send("GET", "v2", "/a"))
    session.send("GET", "v3")
    session.send("DELETE", "v2", "/a")


def dry_run(session: Session) -> None:
    session.send("POST", "v2", "?dryRun=All", session.thing("v2", spec={"only-v2": "x"}))
    session.create("v1")
    session.send("PATCH", "v2", "/a?dryRun=All", {"spec": {"color": "red"}})
    session.send("DELETE", "v2", "/a?dryRun=All")


def subresources(session: Session) -> None:
    session.create("v1")
    session.send("PATCH", "v2", "/a/status", {"status": {"ready": 1}})
    session.send("GET", "v2", "/a/scale")
    session.send("PATCH", "v2", "/a/scale", {"spec": {"replicas": 5}})
    session.send("GET", "v1", "/a")
    session.create("v1", "unset", None)
    session.send("PATCH", "v1", "/unset/scale", {"metadata": {"labels": {"a": "b"}}})
    session.send("PATCH", "v1", "/unset/scale", {"spec": {"replicas": 2}})


def server_side_apply(session: Session) -> None:
    session.apply("v1", "one", color="red")
    session.apply("v2", "two", 2)
    session.apply("v2", "two", 2, "&force=true")
    session.apply("v3", "one", None, **{"default-v3": "mine"})
    session.send("GET", "v1", "/a")
    for version, labels in ("v1", {"a": "b"}), ("v3", {}):
        body = session.thing(version, size=None, labels=labels)
        session.send("PATCH", version, "/a?fieldManager=labeler", body, APPLY)


def restore_with_managed_fields(session: Session) -> None:
    """Backup tools create objects with the managed fields of other versions."""
    entries = session.create("v2")["metadata"]["managedFields"]
    session.create("v1", "copy", managedFields=entries)


def selectors(session: Session) -> None:
    for number, name in enumerate("abcd"):
        session.create("v1", name, number, labels={"odd": str(number % 2), "all": "yes"})
    session.send("GET", "v2", "?fieldSelector=spec.count%3D2")
    session.send("GET", "v2", "?fieldSelector=spec.size%3D2")
    session.send("GET", "v2", "?fieldSelector=metadata.name%3Db")
    page = session.send("GET", "v2", "?labelSelector=all&limit=3")
    session.send("GET", "v2", f"?labelSelector=all&limit=3&continue={page['metadata'].get('continue', '')}")
    session.send("GET", "v2", "?watch=1&timeoutSeconds=1&resourceVersion=0&fieldSelector=spec.count%3D2")
    session.send("DELETE", "v2", "?labelSelector=odd%3D1")
    session.send("GET", "v1")


def storage_version_change(session: Session) -> None:
    session.create("v1")
    session.create("v1", "b", spec={"only-v1": "x"})
    session.set_versions(v1={"storage": False}, v2={"storage": True})
    session.note("stored", session.client.get(session.crd_path).json()["status"]["storedVersions"])
    before = session.send("GET", "v1", "/a")
    for version in ("v1", "v2", "v3"):
        session.send("GET", version, "/b")
    after = session.send("PATCH", "v2", "/a", {})
    session.note("rewritten", before["metadata"]["resourceVersion"] != after["metadata"]["resourceVersion"])
    session.send("GET", "v1", "/a")


def unserved_version(session: Session) -> None:
    session.apply("v2", "old", color="red")
    session.set_versions(v2={"served": False})
    session.send("GET", "v2", "/a")
    session.send("PATCH", "v1", "/a", {"metadata": {"labels": {"a": "b"}}})
    session.apply("v1", "other", None, color="blue")
    session.apply("v1", "old", None)


def admission_of_other_version(session: Session, served: bool) -> None:
    """A webhook for v2 sees requests for v1, and loses none of their fields.

    The one for v3 shows when the configuration is in effect.
    """
    session.set_versions(v2={"served": served})
    rule = {"apiGroups": [session.group], "operations": ["CREATE"], "resources": ["things"]}
    webhooks = [
        {
            "name": f"{version}.{session.group}",
            "clientConfig": session.webhook.client_config(session.group),
            "rules": [rule | {"apiVersions": [version]}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
        for version in ("v2", "v3")
    ]
    path = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
    session.client.post(
        path, json={"metadata": {"name": session.group}, "webhooks": webhooks}
    ).raise_for_status()
    admitted = session.webhook.admitted[session.group]
    create = functools.partial(
        session.client.post, session.path("v1", "?dryRun=All"), json=session.thing("v1")
    )
    eventually(lambda: create().is_success and admitted, "the webhook's first call", 60)
    session.note("admitted", sorted(admitted, key=lambda review: review["kind"]["version"]))
    session.create("v1", spec={"only-v1": "x"})


def crd_deletion_with_unserved_storage_version(session: Session) -> None:
    session.create("v2")
    session.create("v2", "held", finalizers=["example.com/hold"])
    session.set_versions(v1={"served": False})
    session.client.delete(session.crd_path).raise_for_status()
    eventually(
        lambda: "deletionTimestamp" in session.client.get(session.path("v2", "/held")).text, "cleanup", 60
    )
    session.send("GET", "v2", "/held")
    session.send("PATCH", "v2", "/held", {"metadata": {"finalizers": None}})
    eventually(lambda: session.client.get(session.crd_path).status_code == 404, "the CRD's deletion", 60)


def crd_deletion_without_webhook(session: Session) -> None:
    session.create("v2")
    session.set_versions(v1={"served": False})
    session.break_webhook()
    session.client.delete(session.crd_path).raise_for_status()
    eventually(lambda: session.client.get(session.crd_path).status_code == 404, "the CRD's deletion", 60)


def webhook_outage(session: Session) -> None:
    session.create("v2", finalizers=["example.com/hold"])
    session.break_webhook()
    session.send("GET", "v1", "/a")
    session.create("v2", "b")
    session.send("DELETE", "v1", "/a")
    session.send("PATCH", "v1", "/a/status", {"status": {"ready": 1}})
    session.send("PATCH", "v1", "/a", {"metadata": {"finalizers": None}})
    session.send("GET", "v1", "/a")


def v1beta1_review(session: Session) -> None:
    session.edit_crd(lambda spec: spec["conversion"]["webhook"].update(conversionReviewVersions=["v1beta1"]))
    session.break_webhook(
        lambda review: [review.pop("kind"), review.pop("apiVersion"), review["response"].pop("uid")]
    )
    session.create("v2")


def faulty_response(session: Session, fault: Callable[[Object], object]) -> None:
    session.create("v1")
    session.break_webhook(fault)
    session.send("GET", "v2", "/a")


def _response(**fields: Any) -> Callable[[Object], object]:
    return lambda review: review["response"].update(fields)


def _object(**fields: Any) -> Callable[[Object], object]:
    return lambda review: review["response"]["convertedObjects"][0].update(fields)


def _metadata(**fields: Any) -> Callable[[Object], object]:
    return lambda review: review["response"]["convertedObjects"][0]["metadata"].update(fields)


_FAULTS = {
    "no-response": lambda review: review.pop("response"),
    "other-uid": _response(uid="other"),
    "failure": _response(result={"status": "Failure"}),
    "message-only": _response(result={"message": "why"}),
    "no-objects": _response(convertedObjects=[]),
    "wrong-version": _object(apiVersion="example.com/v9"),
    "wrong-kind": _object(kind="Other"),
    "surplus-fields": _object(spec={"count": 1, "unknown": 1, "color": None}, extra=1),
    "renamed": _metadata(name="z"),
    "changed-metadata": _metadata(
        labels={"a": "b"}, annotations={"c": "d"}, finalizers=["e/f"], generation=9
    ),
    "invalid-label": _metadata(labels={"a": "not valid"}),
    "numeric-label": _metadata(labels={"a": 1}),
    "invalid-annotation": _metadata(annotations={"not valid": ""}),
}
_FOR_BOTH_STRATEGIES: dict[str, Callable[[Session], None]] = {
    **{
        scenario.__name__: scenario
        for scenario in (
            round_trip,
            dry_run,
            subresources,
            server_side_apply,
            restore_with_managed_fields,
            selectors,
            storage_version_change,
            unserved_version,
            crd_deletion_with_unserved_storage_version,
        )
    },
    "admission_served": functools.partial(admission_of_other_version, served=True),
    "admission_unserved": functools.partial(admission_of_other_version, served=False),
}
#: A name is the conversion strategy, a slash and the scenario.
SCENARIOS: dict[str, Callable[[Session], None]] = {
    **{
        f"{strategy}/{name}": run
        for strategy in ("None", "Webhook")
        for name, run in _FOR_BOTH_STRATEGIES.items()
    },
    **{
        f"Webhook/{run.__name__}": run
        for run in (crd_deletion_without_webhook, webhook_outage, v1beta1_review)
    },
    **{f"Webhook/{name}": functools.partial(faulty_response, fault=fault) for name, fault in _FAULTS.items()},
}
