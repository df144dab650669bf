"""Signatures match those of the official AWS library."""

import datetime

import pytest
from botocore import auth, awsrequest
from botocore import credentials as theirs

from control_plane.lib.s3 import signature

NOW = datetime.datetime(2026, 12, 20, 3, 4, 5, tzinfo=datetime.UTC)


@pytest.mark.parametrize("token", ["", "of a role"])
@pytest.mark.parametrize(
    ("path", "query", "body"),
    [
        ("/", {"list-type": "2", "prefix": "a b/ü+~", "delimiter": "/"}, b""),
        ("/bucket/folder/one=two ü.tar", {"uploadId": "x/y==", "partNumber": "2"}, b"content"),
        ("/bucket/file", {}, b""),
    ],
)
def test_sigv4_signature_matches_botocore(
    path: str, query: dict[str, str], body: bytes, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auth, "get_current_datetime", lambda *_, **__: NOW.replace(tzinfo=None))
    encoded_path, encoded_query = signature.canonical_path(path), signature.canonical_query(query)
    credentials = signature.Credentials(access_key="AKID", secret_key="secret/+", token=token)
    headers = signature.signed_headers(
        "PUT", encoded_path, encoded_query, {"host": "s3.test:9000"}, body, "eu-west-1", credentials, NOW
    )

    request = awsrequest.AWSRequest("PUT", f"http://s3.test:9000{encoded_path}?{encoded_query}", data=body)
    request.context["payload_signing_enabled"] = True
    botocore_credentials = theirs.Credentials(credentials.access_key, credentials.secret_key, token or None)
    auth.S3SigV4Auth(botocore_credentials, "s3", "eu-west-1").add_auth(request)
    assert headers["authorization"].replace(",", ", ") == request.headers["Authorization"]
