"""Reads and verifies the password hashes of basic authentication.

HAProxy cannot do this itself: it lacks apr1, the default of ``htpasswd``, and a slow hash would stall it.

Source: NGINX's ngx_http_auth_basic_module, Apache's "Password Formats", crypt(5).
"""

import base64
import ctypes
import ctypes.util
import functools
import hashlib
import hmac
import re
from collections.abc import Mapping

from control_plane.lib.gateway import limits

_ALPHABET = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_HASH = re.compile(
    r"""\$(?:apr)?1\$[^$]{0,8}\$[./\w]{22}
    | \$2[aby]\$(?P<cost>\d\d)\$[./\w]{53}
    | \$[56]\$(?:rounds=(?P<rounds>\d{1,9})\$)?(?!rounds=)[^$]{0,16}\$[./\w]{43,86}
    | \{S?SHA\}(?:[A-Za-z0-9+/]{4}){6,20}(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?
    | \{PLAIN\}.{1,128}
    | [./\w]{13}""",
    re.VERBOSE | re.ASCII,
)
_CRYPT_DATA_BYTES = 32768


def _is_supported_hash(password_hash: str) -> bool:
    match = _HASH.fullmatch(password_hash)
    return bool(
        match
        and int(match["cost"] or 0) <= limits.BCRYPT_COST
        and int(match["rounds"] or 0) <= limits.CRYPT_ROUNDS
    )


def _decode_secret_value(value: str) -> str:
    return base64.b64decode(value or "").removeprefix(b"\xef\xbb\xbf").decode("latin-1").strip()


def is_password_entry(key: str, value: str) -> bool:
    """Return whether an entry of a Secret may hold password hashes."""
    try:
        return key == "auth" or (len(value or "") <= 256 and _is_supported_hash(_decode_secret_value(value)))
    except ValueError:
        return False


def read(data: Mapping[str, str], *, is_map: bool) -> tuple[dict[str, str], int]:
    """Return a Secret's hashes by user, and the number of unusable entries. Raises: ValueError."""
    if is_map:
        entries = [[user, _decode_secret_value(value)] for user, value in data.items()]
    elif "auth" in data:
        lines = map(str.strip, _decode_secret_value(data["auth"]).split("\n"))
        entries = [f"{line}:".split(":", 2)[:2] for line in lines if line and not line.startswith("#")]
    else:
        raise ValueError("it has no key named auth")
    if len(entries) > limits.PASSWORD_USERS:
        raise ValueError(f"it has more than {limits.PASSWORD_USERS} users")
    hash_by_user = {user: password_hash for user, password_hash in reversed(entries)}
    users = {
        user: password_hash
        for user, password_hash in hash_by_user.items()
        if _is_supported_hash(password_hash)
    }
    return users, len(hash_by_user) - len(users)


def verify_password(password: bytes, hashed: str) -> bool:
    """Check a password against a hash from ``read``. This is slow, and safe to call in a thread."""
    expected_hash = hashed.encode("latin-1")
    if hashed.startswith("{PLAIN}"):
        actual_hash = b"{PLAIN}" + password
    elif hashed.startswith("{"):
        expected_hash = base64.b64decode(hashed.partition("}")[2])
        actual_hash = hashlib.sha1(password + expected_hash[20:]).digest() + expected_hash[20:]
    elif hashed.startswith("$apr1$"):
        actual_hash = _apr1_hash(password, expected_hash.split(b"$")[2])
    else:
        crypt_data = ctypes.create_string_buffer(_CRYPT_DATA_BYTES)
        actual_hash = _load_libcrypt().crypt_rn(password, expected_hash, crypt_data, _CRYPT_DATA_BYTES) or b""
    return b"\0" not in password and hmac.compare_digest(actual_hash, expected_hash)


@functools.cache
def _load_libcrypt() -> ctypes.CDLL:
    """Loads libcrypt, whose version differs between distributions."""
    library = ctypes.CDLL(ctypes.util.find_library("crypt"))
    library.crypt_rn.restype = ctypes.c_char_p
    return library


def _apr1_hash(password: bytes, salt: bytes) -> bytes:
    """MD5-crypt with Apache's prefix, which libcrypt does not implement."""
    length = len(password)
    filler = hashlib.md5(password + salt + password).digest() * (length // 16 + 1)
    bits = b"".join(b"\0" if length >> bit & 1 else password[:1] for bit in range(length.bit_length()))
    state = hashlib.md5(password + b"$apr1$" + salt + filler[:length] + bits).digest()
    for step in range(1000):
        round_input = (salt if step % 3 else b"") + (password if step % 7 else b"")
        state = hashlib.md5(
            password + round_input + state if step % 2 else state + round_input + password
        ).digest()
    byte_order = (12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11)
    number = int.from_bytes(bytes(state[index] for index in byte_order), "little")
    return b"$apr1$%b$%b" % (
        salt,
        "".join(_ALPHABET[number >> 6 * index & 63] for index in range(22)).encode(),
    )
