import contextlib
import re
from pathlib import Path

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resources import NODES, PODS
from control_plane.client import config, rest
from kubeforge import api_session, waiting
from kubeforge.api_session import Patience
from tests.support.virtual_time import VirtualClock

SERVER = config.ClientConfig(server="https://127.0.0.1:1")
POD = {"metadata": {"name": "web", "namespace": "shop"}}
VERSIONED = {"metadata": {"name": "web", "resourceVersion": "7"}}
BUSY = StatusError(503, "ServiceUnavailable", "busy")
THROTTLED = StatusError(429, "TooManyRequests", "later")


def broken(cause):
    error = rest.Unavailable("no response")
    error.__cause__ = cause
    return error


@pytest.fixture
def failing(monkeypatch):
    """Fails the first requests with the given errors, and returns the list of all requests."""
    monkeypatch.setattr(waiting, "clock", VirtualClock())

    def install(*failures):
        sent = []

        async def send(self, method, path, **options):
            sent.append(f"{method} {path}")
            if len(sent) <= len(failures):
                raise failures[len(sent) - 1]
            return b'{"items": []}'

        monkeypatch.setattr(api_session.Client, "send", send)
        return sent

    return install


def create(api):
    return api.create(PODS, POD)


def evict(api):
    body = {"deleteOptions": {"preconditions": {"uid": "1"}}}
    return api.create(PODS, body, "shop", name="web", subresource="eviction")


SAFE = {
    "list": lambda api: api.list(PODS),
    "apply": lambda api: api.patch(PODS, "web", POD, "shop", patch_type=rest.APPLY),
    "merge-patch": lambda api: api.patch(NODES, "a", {"spec": {"unschedulable": True}}),
    "delete-by-uid": lambda api: api.delete(PODS, "web", "shop", uid="1"),
    "evict-by-uid": evict,
    "dry-run": lambda api: api.raw("POST", PODS.path("shop"), params={"dryRun": "All"}),
}
UNSAFE = {
    "create": create,
    "update": lambda api: api.update(NODES, VERSIONED),
    "versioned-patch": lambda api: api.patch(NODES, "web", VERSIONED),
    "json-patch": lambda api: api.patch(NODES, "a", [{"op": "add"}], patch_type=rest.JSON),
    "delete-by-name": lambda api: api.delete(PODS, "web", "shop"),
}
UNKNOWN_OUTCOMES = pytest.mark.parametrize("failure", [BUSY, broken(ConnectionResetError())], ids=repr)


@UNKNOWN_OUTCOMES
@pytest.mark.parametrize("name", SAFE)
def test_idempotent_request_is_repeated(failing, name, failure):
    sent = failing(failure)
    api_session.run(SERVER, SAFE[name])
    assert len(sent) == 2


@UNKNOWN_OUTCOMES
@pytest.mark.parametrize("name", UNSAFE)
def test_write_with_an_unknown_outcome_is_reported_and_not_repeated(failing, name, failure):
    sent = failing(failure)
    with pytest.raises(api_session.ApiError, match=r"^testing: .*it is unknown whether .* was applied"):
        api_session.run(SERVER, UNSAFE[name], doing="testing")
    assert len(sent) == 1


@pytest.mark.parametrize("failure", [THROTTLED, broken(ConnectionRefusedError())], ids=repr)
def test_write_that_had_no_effect_is_repeated(failing, failure):
    sent = failing(failure)
    api_session.run(SERVER, create)
    assert len(sent) == 2


def test_repeatable_work_starts_again_after_an_unknown_outcome(failing):
    sent = failing(BUSY)
    api_session.run(SERVER, create, repeatable=True)
    assert len(sent) == 2


def test_repeatable_work_waits_for_an_aggregated_api_but_not_twice_for_an_outage(failing):
    options = {"patience": Patience.LONG, "repeatable": True}
    failing(*[BUSY] * 20)
    api_session.run(SERVER, lambda api: api.raw("GET", "/apis/example.com/v1"), **options)
    failing(*[BUSY] * 1000)
    with pytest.raises(api_session.ApiError):
        api_session.run(SERVER, SAFE["list"], **options)
    assert waiting.now() < 180


def test_deletion_whose_response_was_lost_succeeds(failing):
    failing(BUSY, StatusError(404, "NotFound", "gone"))
    assert api_session.run(SERVER, SAFE["delete-by-uid"])["status"] == "Success"


@pytest.mark.parametrize(
    ("request_", "failure"),
    [
        pytest.param(evict, THROTTLED, id="pdb"),
        pytest.param(evict, StatusError(500, "", "more than one PodDisruptionBudget"), id="two-pdbs"),
        pytest.param(lambda api: api.raw("GET", "/readyz"), BUSY, id="health-check"),
        pytest.param(SAFE["list"], StatusError(403, "Forbidden", "no"), id="forbidden"),
    ],
)
def test_meaningful_rejection_is_returned_at_once(failing, request_, failure):
    sent = failing(failure)
    with pytest.raises(api_session.ApiError) as raised:
        api_session.run(SERVER, request_)
    assert (len(sent), raised.value.status) == (1, failure)


@pytest.mark.parametrize(
    ("patience", "failure", "seconds"),
    [
        pytest.param(Patience.BRIEF, BUSY, 0.25, id="status"),
        pytest.param(Patience.NORMAL, BUSY, 30, id="overloaded"),
        pytest.param(Patience.NORMAL, broken(ConnectionRefusedError()), 0.25, id="down-from-the-start"),
        pytest.param(Patience.NORMAL, StatusError(500, "InternalError", "webhook"), 0.25, id="webhook"),
        pytest.param(Patience.LONG, broken(ConnectionRefusedError()), 120, id="after-a-change"),
    ],
)
def test_lasting_outage_is_reported_when_the_patience_ends(failing, patience, failure, seconds):
    failing(*[failure] * 1000)
    with pytest.raises(api_session.ApiError):
        api_session.run(SERVER, SAFE["list"], patience=patience)
    assert seconds <= waiting.now() < seconds * 1.5


@pytest.mark.parametrize("is_lasting", [False, True])
def test_wait_stands_still_only_for_an_outage_that_ends(failing, is_lasting):
    failing(*[BUSY] * (100_000 if is_lasting else 60))

    async def poll(api):
        wait = api_session.wait_for(api, 10)
        with contextlib.suppress(StatusError):
            await api.list(PODS)
        return wait.is_expired

    assert api_session.run(SERVER, poll, patience=Patience.LONG) == is_lasting
    assert waiting.now() > 10


def test_only_the_session_creates_rest_clients():
    """Ruff cannot ban the class, because annotations name it. Development clusters have no installer."""
    root = Path(api_session.__file__).parent
    files = [path for path in root.rglob("*.py") if path.parent != root / "dev/check"]
    assert [path for path in files if re.search(r"\brest\.Client\(", path.read_text())] == []
