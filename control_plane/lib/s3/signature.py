"""Signs S3 requests with AWS Signature Version 4.

Source: docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html.
"""

import datetime
import hashlib
import hmac
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

import msgspec

_ALGORITHM: Final = "AWS4-HMAC-SHA256"


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """An AWS access key. Temporary credentials also have a session ``token``."""

    access_key: str = ""
    secret_key: str = ""
    token: str = ""


def canonical_path(text: str) -> str:
    return quote(text, safe="/~")


def canonical_query(parameters: Mapping[str, str]) -> str:
    return "&".join(
        f"{quote(key, safe='~')}={quote(parameters[key], safe='~')}" for key in sorted(parameters)
    )


def signed_headers(
    method: str,
    path: str,
    query: str,
    base_headers: Mapping[str, str],
    body: bytes,
    region: str,
    credentials: Credentials,
    now: datetime.datetime,
) -> dict[str, str]:
    """Adds the signature to ``base_headers``, which must have ``host``.

    Pass ``path`` and ``query`` encoded.
    """
    timestamp, day = f"{now:%Y%m%dT%H%M%SZ}", f"{now:%Y%m%d}"
    digest = hashlib.sha256(body).hexdigest()
    headers_to_sign = {**base_headers, "x-amz-content-sha256": digest, "x-amz-date": timestamp}
    if credentials.token:
        headers_to_sign["x-amz-security-token"] = credentials.token
    names = ";".join(sorted(headers_to_sign))
    lines = "".join(f"{name}:{headers_to_sign[name]}\n" for name in sorted(headers_to_sign))
    request = "\n".join((method, path, query, lines, names, digest))
    scope = f"{day}/{region}/s3/aws4_request"
    text = "\n".join((_ALGORITHM, timestamp, scope, hashlib.sha256(request.encode()).hexdigest()))
    key = f"AWS4{credentials.secret_key}".encode()
    for scope_field in (day, region, "s3", "aws4_request"):
        key = hmac.digest(key, scope_field.encode(), "sha256")
    signature = hmac.digest(key, text.encode(), "sha256").hex()
    credential = f"{credentials.access_key}/{scope}"
    headers_to_sign["authorization"] = (
        f"{_ALGORITHM} Credential={credential},SignedHeaders={names},Signature={signature}"
    )
    return headers_to_sign
