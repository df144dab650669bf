"""An admission webhook that takes its response from an annotation of the object."""

import contextlib
import json
from collections.abc import Iterator

from tests.parity.api_server import Pki
from tests.parity.conversion import webhook as server
from tests.parity.registry.session import Object

RESPONSE = "example.com/response"


def _answer(group: str, review: Object) -> Object:
    request = review.pop("request")
    annotations = (request["object"] or request["oldObject"])["metadata"].get("annotations") or {}
    scripted = json.loads(annotations.get(RESPONSE, "{}"))
    return review | {"response": {"uid": request["uid"], "allowed": True, **scripted}}


@contextlib.contextmanager
def running_webhook(pki: Pki) -> Iterator[Object]:
    """Runs the webhook, and yields its ``clientConfig``."""
    with server.running_webhook(pki) as webhook:
        webhook.answer = _answer
        yield webhook.client_config("scripted")
