"""A stored KMS v2 value with a damaged header is rejected before the KMS plugin sees it."""

import pytest

from control_plane.apiserver.storage.encryption import encrypted_object
from control_plane.apiserver.storage.encryption.proto import kms_pb2
from control_plane.lib.datastore_files.encryption_at_rest import CipherError


def header(**fields):
    valid = {"encryptedData": b"data", "keyID": "key", "encryptedDEKSource": b"seed"}
    return kms_pb2.EncryptedObject(**valid | fields)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"encryptedData": b""}, "encrypted data is empty"),
        ({"encryptedDEKSourceType": 7}, "unknown encryptedDEKSourceType: 7"),
        ({"encryptedDEKSource": b""}, "encrypted DEK source is empty"),
        ({"encryptedDEKSource": b"x" * 1025}, "encrypted DEK source is 1025 bytes"),
        ({"keyID": ""}, "keyID is empty"),
        ({"keyID": "k" * 1025}, "keyID is 1025 bytes"),
        ({"annotations": {"a.b": b"x" * 32766}}, "total size of annotations is 32769"),
        ({"annotations": {"local.": b""}}, "at least two segments"),
    ],
)
def test_kms_value_with_an_invalid_header_is_rejected(fields, message):
    with pytest.raises(CipherError, match=message):
        encrypted_object.read(header(**fields).SerializeToString())


def test_truncated_kms_value_is_rejected():
    value = header().SerializeToString()
    assert encrypted_object.read(value).keyID == "key"
    with pytest.raises(CipherError, match="proto: "):
        encrypted_object.read(value[:-1])


def test_kms_seeds_with_different_annotations_do_not_share_a_cache_entry():
    annotations = ({}, {"a.b": b"cd"}, {"a.bc": b"d"})
    assert len({encrypted_object.seed_cache_key(header(annotations=entry)) for entry in annotations}) == 3
