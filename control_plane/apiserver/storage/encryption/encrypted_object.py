"""The KMS v2 storage format, which holds the encrypted seed next to the encrypted data.

Source: k8s.io/apiserver/pkg/storage/value/encrypt/envelope/kmsv2/envelope.go.
"""

from google.protobuf.message import DecodeError

from control_plane.apiserver.storage.encryption.proto import kms_pb2 as pb
from control_plane.lib.datastore_files import encryption_at_rest

_MAX_KEY_ID = 1024
_MAX_SOURCE = 1024
_MAX_ANNOTATIONS = 32 * 1024


def seed_cache_key(header: pb.EncryptedObject) -> bytes:
    """Returns a cache key that identifies the value's seed."""
    parts: list[bytes] = [header.encryptedDEKSource, header.keyID.encode()]
    for name in sorted(header.annotations):
        parts += [name.encode(), header.annotations[name]]
    lengths = b"".join(len(field).to_bytes(4, "big") for field in parts)
    return header.encryptedDEKSourceType.to_bytes(4, "big") + lengths + b"".join(parts)


def validate_key_id(key_id: str) -> tuple[str, str]:
    """Validates a key ID and returns the error message and its metric label."""
    size = len(key_id.encode())
    if not size:
        return "keyID is empty", "empty"
    if size > _MAX_KEY_ID:
        return f"keyID is {size} bytes, which exceeds the max size of {_MAX_KEY_ID}", "too_long"
    return "", "ok"


def header_error(header: pb.EncryptedObject) -> str:
    size = len(header.encryptedDEKSource)
    if header.encryptedDEKSourceType not in (pb.AES_GCM_KEY, pb.HKDF_SHA256_XNONCE_AES_GCM_SEED):
        return f"unknown encryptedDEKSourceType: {header.encryptedDEKSourceType}"
    if not size:
        return "failed to validate encrypted DEK source: encrypted DEK source is empty"
    if size > _MAX_SOURCE:
        return (
            f"failed to validate encrypted DEK source: encrypted DEK source is {size} bytes, "
            f"which exceeds the max size of {_MAX_SOURCE}"
        )
    problem, _ = validate_key_id(header.keyID)
    if problem:
        return f"failed to validate key id: {problem}"
    total = sum(len(name) + len(value) for name, value in header.annotations.items())
    if total > _MAX_ANNOTATIONS:
        return (
            f"failed to validate annotations: total size of annotations is {total}, "
            f"which exceeds the max size of {_MAX_ANNOTATIONS}"
        )
    for name in header.annotations:
        if "." not in name.strip("."):
            return (
                f'failed to validate annotations: annotations: Invalid value: "{name}": '
                "should be a domain with at least two segments separated by dots"
            )
    return ""


def read(value: bytes) -> pb.EncryptedObject:
    try:
        encrypted_object = pb.EncryptedObject.FromString(value)
    except DecodeError as error:
        raise encryption_at_rest.CipherError(f"proto: {error}") from error
    if not encrypted_object.encryptedData:
        raise encryption_at_rest.CipherError("encrypted data is empty")
    problem = header_error(encrypted_object)
    if problem:
        raise encryption_at_rest.CipherError(problem)
    return encrypted_object
