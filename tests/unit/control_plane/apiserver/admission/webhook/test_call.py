"""When the server does not call a webhook, and how it reads webhooks from stored configurations."""

from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission import matching
from control_plane.apiserver.admission.webhook import call, configuration
from control_plane.apiserver.storage.interface import Store
from control_plane.apiserver.webhook import client, credentials, error_messages
from control_plane.apiserver.webhook.resolver import StoreResolver
from tests.unit.control_plane.apiserver.admission.chain_server import admission_attributes
from tests.unit.control_plane.apiserver.fake_store import FakeStore


def compile_webhook(**changes: Any) -> configuration.Webhook:
    entry = {"name": "old.example.com", "clientConfig": {"url": "https://127.0.0.1:1/"}, **changes}
    (webhook,) = configuration.compile_configuration(
        {"metadata": {"name": "c"}, "webhooks": [entry]}, "admit"
    )
    return webhook


@pytest.fixture
def clients() -> client.ClientManager:
    return client.ClientManager(StoreResolver(cast(Store, FakeStore())), credentials.Authenticator())


@pytest.mark.parametrize("side_effects", ["Some", "Unknown"])
async def test_dry_run_is_rejected_by_webhook_with_side_effects(
    clients: client.ClientManager, side_effects: str
) -> None:
    """Only configurations from old releases can declare such side effects."""
    attributes = admission_attributes("CREATE", "pods", {"metadata": {}}, dry_run=True)
    webhook = compile_webhook(sideEffects=side_effects, admissionReviewVersions=["v1"])
    with pytest.raises(StatusError) as raised:
        await call.call_webhook(
            clients,
            call.Invocation(webhook, 0, matching.requested_resource(attributes)),
            attributes,
            None,
            None,
        )
    assert raised.value.code == 400
    assert raised.value.message == 'admission webhook "old.example.com" does not support dry run'


async def test_webhook_with_unknown_admission_review_versions_fails(clients: client.ClientManager) -> None:
    attributes = admission_attributes("CREATE", "pods", {"metadata": {}})
    webhook = compile_webhook(sideEffects="None", admissionReviewVersions=["v7"])
    with pytest.raises(call.CallingFailed, match="could not create admission objects"):
        await call.call_webhook(
            clients,
            call.Invocation(webhook, 0, matching.requested_resource(attributes)),
            attributes,
            None,
            None,
        )


def test_invalid_stored_webhook_records_its_error() -> None:
    assert compile_webhook(clientConfig={"url": "https://h/", "caBundle": "x"}).problem.startswith(
        "clientConfig.caBundle: "
    )
    invalid_selector = {"matchExpressions": [{"key": "a", "operator": "Near"}]}
    assert compile_webhook(objectSelector=invalid_selector).problem
    assert not compile_webhook().problem


def test_webhooks_with_same_name_get_distinct_keys() -> None:
    entry = {"name": "same.example.com", "clientConfig": {"url": "https://h/"}}
    webhooks = configuration.compile_configuration(
        {"metadata": {"name": "c"}, "webhooks": [entry, entry]}, "admit"
    )
    assert len({webhook.key for webhook in webhooks}) == 2
    assert {webhook.timeout for webhook in webhooks} == {10.0}


def test_first_audit_annotation_for_key_wins() -> None:
    attributes = admission_attributes("CREATE", "pods", {"metadata": {}})
    call.add_audit_annotation(attributes, "k", "one")
    call.add_audit_annotation(attributes, "k", "two")
    assert attributes.context.audit_annotations == {"k": "one"}


def test_an_invalid_retry_after_header_is_ignored() -> None:
    assert vars(error_messages.from_error_response(503, b"", "²")) == vars(
        error_messages.from_error_response(503, b"", "")
    )
