"""How webhook responses are interpreted. Each one is treated as either valid or malformed."""

import base64
import json
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission.webhook import review

_SCALARS = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=20)
_JSON = st.recursive(
    _SCALARS,
    lambda children: (
        st.lists(children, max_size=4) | st.dictionaries(st.text(max_size=8), children, max_size=4)
    ),
    max_leaves=20,
)
_FIELDS = ("uid", "allowed", "patch", "patchType", "status", "warnings", "auditAnnotations")
_STATUS = st.fixed_dictionaries(
    {}, optional={name: _JSON for name in ("code", "message", "reason", "details", "status")}
)
_RESPONSES = st.fixed_dictionaries({}, optional={name: _JSON for name in _FIELDS} | {"status": _STATUS})
_REVIEWS = st.fixed_dictionaries(
    {}, optional={"apiVersion": _JSON, "kind": _JSON, "response": _RESPONSES | _JSON}
)


@settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(_REVIEWS, st.sampled_from(review.VERSIONS), st.booleans())
def test_arbitrary_webhook_response_gives_verdict_or_invalid_error(
    answer: dict[str, Any], version: str, mutating: bool
) -> None:
    try:
        verdict = review.verify_response(answer, version, "u", mutating=mutating)
    except review.InvalidResponse as error:
        assert str(error)
        return
    refusal = review.denial_error("w", verdict.status)
    assert isinstance(refusal, StatusError)
    assert 400 <= refusal.code <= 599
    json.dumps(refusal.status)
    retry = refusal.details.get("retryAfterSeconds", 0)
    assert isinstance(retry, int)


def review_with_response(**response: Any) -> dict[str, Any]:
    return {
        "apiVersion": "admission.k8s.io/v1",
        "kind": "AdmissionReview",
        "response": {"uid": "u", "allowed": True} | response,
    }


@pytest.mark.parametrize(
    ("found", "message"),
    [
        pytest.param({}, "webhook response was absent", id="nothing"),
        pytest.param(review_with_response(uid="x"), 'expected response.uid="u", got "x"', id="uid"),
        pytest.param(
            review_with_response() | {"apiVersion": "v1", "kind": "Pod"},
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /v1, Kind=Pod",
            id="kind",
        ),
        pytest.param(
            review_with_response(patch="e30="),
            "webhook returned response.patch but not response.patchType",
            id="no-type",
        ),
        pytest.param(
            review_with_response(patchType="JSONPatch"),
            "webhook returned response.patchType but not response.patch",
            id="no-patch",
        ),
        pytest.param(
            review_with_response(patch="e30=", patchType=""),
            'webhook returned invalid response.patchType of ""',
            id="empty-type",
        ),
        pytest.param(review_with_response(patch="*"), "illegal base64 data", id="no-base64"),
    ],
)
def test_malformed_webhook_response_gives_upstream_error(found: dict[str, Any], message: str) -> None:
    with pytest.raises(review.InvalidResponse) as raised:
        review.verify_response(found, "v1", "u", mutating=True)
    assert message in str(raised.value)


def test_v1beta1_response_needs_no_patch_type_or_uid() -> None:
    patch = base64.b64encode(b"[]").decode()
    verdict = review.verify_response(
        {"response": {"allowed": True, "patch": patch}}, "v1beta1", "u", mutating=True
    )
    assert (verdict.patch, verdict.patch_type) == (b"[]", "JSONPatch")


def test_first_supported_admission_review_version_is_used() -> None:
    assert review.negotiate_version(("v9", "v1beta1", "v1")) == "v1beta1"
    with pytest.raises(
        review.InvalidResponse, match="webhook does not accept known AdmissionReview versions"
    ):
        review.negotiate_version(("v9",))


@pytest.mark.parametrize(
    ("status", "code", "message"),
    [
        pytest.param(None, 400, "denied the request without explanation", id="nothing"),
        pytest.param({"code": 200, "reason": "Why"}, 400, "denied the request: Why", id="reason"),
        pytest.param({"code": 422, "message": "no", "reason": "r"}, 422, "denied the request: no", id="all"),
        pytest.param({"code": 12345, "message": "no"}, 500, "denied the request: no", id="no-such-code"),
    ],
)
def test_webhook_denial_status_code_is_at_least_400(status: Any, code: int, message: str) -> None:
    refusal = review.denial_error("w", status)
    assert refusal.code == code
    assert refusal.message == f'admission webhook "w" {message}'
