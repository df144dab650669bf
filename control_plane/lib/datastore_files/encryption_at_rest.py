"""The ciphers for encryption at rest, byte-compatible with upstream's.

``context`` is the storage key. Ciphers with associated data bind a value to it, so a copy under another key
cannot be decrypted.

Source: k8s.io/apiserver/pkg/storage/value/encrypt/{aes,secretbox,identity}.
"""

import os
from typing import Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, padding
from cryptography.hazmat.primitives.ciphers import Cipher as BlockCipher
from cryptography.hazmat.primitives.ciphers import algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
lazy from nacl import secret
lazy from nacl.exceptions import CryptoError

_GCM_NONCE = 12
_GCM_TAG = 16
_BLOCK = 16
#: Random bytes that a key is derived with, stored before the nonce.
_HKDF_INFO_SIZE = 32
SEED_SIZE = 32
ENCRYPTED_PREFIX = b"k8s:enc:"
_AUTHENTICATION_FAILED = "cipher: message authentication failed"


class CipherError(ValueError):
    """A value cannot be encrypted or decrypted."""


class Cipher(Protocol):
    """The interface of an encryption provider."""

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        """Encrypts a value.

        Raises: CipherError.
        """

    def decrypt(self, context: bytes, value: bytes) -> bytes:
        """Decrypts a value.

        Raises: CipherError.
        """


class AesGcm:
    """AES-GCM, stored as the nonce followed by the ciphertext and tag."""

    def __init__(self, key: bytes) -> None:
        self._aead = AESGCM(key)

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        nonce = os.urandom(_GCM_NONCE)
        return nonce + self._aead.encrypt(nonce, value, context)

    def decrypt(self, context: bytes, value: bytes) -> bytes:
        if len(value) < _GCM_NONCE:
            raise CipherError("the stored data was shorter than the required size")
        if len(value) < _GCM_NONCE + _GCM_TAG:
            raise CipherError(_AUTHENTICATION_FAILED)
        try:
            return self._aead.decrypt(value[:_GCM_NONCE], value[_GCM_NONCE:], context)
        except InvalidTag as error:
            raise CipherError(_AUTHENTICATION_FAILED) from error


class AesCbc:
    """Unauthenticated AES-CBC, stored as the IV followed by the padded ciphertext."""

    def __init__(self, key: bytes) -> None:
        self._algorithm = algorithms.AES(key)

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        iv = os.urandom(_BLOCK)
        padder = padding.PKCS7(_BLOCK * 8).padder()
        padded_value = padder.update(value) + padder.finalize()
        encryptor = BlockCipher(self._algorithm, modes.CBC(iv)).encryptor()
        return iv + encryptor.update(padded_value) + encryptor.finalize()

    def decrypt(self, context: bytes, value: bytes) -> bytes:
        if len(value) < _BLOCK:
            raise CipherError("the stored data was shorter than the required size")
        if len(value) % _BLOCK:
            raise CipherError("the stored data is not a multiple of the block size")
        decryptor = BlockCipher(self._algorithm, modes.CBC(value[:_BLOCK])).decryptor()
        padded_value = decryptor.update(value[_BLOCK:]) + decryptor.finalize()
        unpadder = padding.PKCS7(_BLOCK * 8).unpadder()
        try:
            return unpadder.update(padded_value) + unpadder.finalize()
        except ValueError as error:
            raise CipherError("invalid padding on input") from error


class SecretBox:
    """XSalsa20 and Poly1305: nonce, then the box."""

    def __init__(self, key: bytes) -> None:
        self._box = secret.SecretBox(key)

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        return bytes(self._box.encrypt(value))

    def decrypt(self, context: bytes, value: bytes) -> bytes:
        if len(value) < self._box.NONCE_SIZE:
            raise CipherError("the stored data was shorter than the required size")
        try:
            return bytes(self._box.decrypt(value))
        except (CryptoError, ValueError) as error:
            raise CipherError("invalid secretbox") from error


class Identity:
    """No encryption. It rejects encrypted values so that the next provider is tried."""

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        return value

    def decrypt(self, context: bytes, value: bytes) -> bytes:
        if value.startswith(ENCRYPTED_PREFIX):
            raise CipherError("identity transformer tried to read encrypted data")
        return value


class DerivedKeyGcm:
    """AES-GCM with a key per value, derived from a seed and a random prefix stored with the value."""

    def __init__(self, seed: bytes) -> None:
        if len(seed) < SEED_SIZE:
            raise CipherError(f"invalid seed length {len(seed)} used for key generation")
        self._seed = seed

    def _derive_cipher(self, info: bytes) -> AesGcm:
        return AesGcm(HKDFExpand(hashes.SHA256(), 32, info).derive(self._seed))

    def encrypt(self, context: bytes, value: bytes) -> bytes:
        info = os.urandom(_HKDF_INFO_SIZE)
        return info + self._derive_cipher(info).encrypt(context, value)

    def decrypt(self, context: bytes, value: bytes) -> bytes:
        if len(value) < _HKDF_INFO_SIZE:
            raise CipherError("the stored data was shorter than the required size")
        return self._derive_cipher(value[:_HKDF_INFO_SIZE]).decrypt(context, value[_HKDF_INFO_SIZE:])
