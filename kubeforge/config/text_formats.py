"""Checks the format of host names, labels, URLs and other values that users write as free text.

Each check returns why a value cannot work, or "" if it can. The checks are as permissive as the programs that
use the values: a host name may have capitals, underscores and a trailing dot.
"""

import ipaddress
import re
from urllib.parse import SplitResult, urlsplit

from control_plane.api import validation_names

_REPOSITORY_PART = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_REGISTRY = r"[A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?(?:\.[A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?)*"
IMAGE_REFERENCE = re.compile(
    rf"(?:(?:{_REGISTRY}|\[[0-9a-fA-F:]+\])(?::[0-9]+)?/)?{_REPOSITORY_PART}(?:/{_REPOSITORY_PART})*"
    r"(?::(?P<tag>\w[\w.-]{0,127}))?(?:@(?P<digest>sha256:[0-9a-f]{64}))?",
    re.ASCII,
)
"""Source: distribution/reference, regexp.go."""
_LONG_DIGEST = re.compile(r"@(sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128})$")
_MAX_DNS_LABEL, _MAX_DNS_NAME, _MAX_INTERFACE = 63, 253, 15
_LABEL_CHARACTERS = "at most 63 letters, digits, '-', '_' and '.', starting and ending with a letter or digit"


def host_error(text: str) -> str:
    """Check a DNS name or an IP address."""
    if _is_address(text):
        return ""
    if "://" in text:
        return "it is a URL; write only the host name or address"
    if text.startswith("["):
        return "write an IPv6 address without brackets or a port"
    if re.fullmatch(r"[^:]+:[0-9]+", text):
        return "it has a port; write only the host name or address"
    if ":" in text or re.fullmatch(r"[0-9.]+(/[0-9]+)?", text):
        return "it is not a valid IP address"
    return dns_name_error(text)


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text  # A zone such as %eth0 has a meaning on only one machine.


def dns_name_error(text: str) -> str:
    """Check a DNS name. Source: RFC 1035, section 2.3.4."""
    name = text.removesuffix(".")
    if not name.isascii():
        return "a DNS name must be ASCII; write an international name in Punycode (xn--...)"
    if invalid_match := re.search(r"[^\w.-]", name):
        return f"a DNS name cannot contain {invalid_match[0]!r}"
    if len(name) > _MAX_DNS_NAME:
        return f"a DNS name can have at most {_MAX_DNS_NAME} characters"
    if not all(0 < len(label) <= _MAX_DNS_LABEL for label in name.split(".")):
        return f"each part of a DNS name needs 1 to {_MAX_DNS_LABEL} characters"
    if any(label.startswith("-") for label in name.split(".")):
        return "no part of a DNS name can start with '-'"
    return ""


def san_error(text: str) -> str:
    """Check a certificate's name, which is a host or a wildcard such as `*.example.org`."""
    return dns_name_error(text[2:]) if text.startswith("*.") else host_error(text)


def ssh_host_error(text: str) -> str:
    """Check a host, or an alias from ~/.ssh/config, which need not be a DNS name."""
    if "@" in text:
        return "it has a user name; set that in ansible_user"
    if re.fullmatch(r"[^:]+:[0-9]+", text):
        return "it has a port; set that in ansible_port"
    return host_error(text) if re.search(r"^-|\s|://", text) else ""


def user_name_error(text: str) -> str:
    """Check an SSH user name. Directory services allow spaces, '@' and backslashes in it."""
    if text.startswith("-") or text != text.strip() or not text.isprintable():
        return "a user name cannot start with '-', start or end with a space, or have control characters"
    return ""


def port_error(text: str) -> str:
    """Check a port number."""
    return "" if text.isdecimal() and 0 < int(text) < 65536 else "a port is a number from 1 to 65535"


def label_key_error(text: str) -> str:
    """Check the key of a label or taint, or the name of a resource."""
    if not validation_names.is_qualified_name(text):
        return ""
    return f"a key has {_LABEL_CHARACTERS}, after an optional lowercase prefix such as example.org/"


def label_value_error(text: str) -> str:
    """Check the value of a label or taint."""
    if not validation_names.is_label_value(text):
        return ""
    return f"the value of a label or taint has {_LABEL_CHARACTERS}"


def interface_name_error(text: str) -> str:
    """Check the name of a network interface. Source: Linux, dev_valid_name()."""
    if len(text.encode()) > _MAX_INTERFACE or text in (".", "..") or re.search(r"[\s/:]", text):
        return f"an interface name has at most {_MAX_INTERFACE} characters, and no spaces, '/' or ':'"
    return ""


def image_reference_error(text: str) -> str:
    """Check a container image reference."""
    if IMAGE_REFERENCE.fullmatch(_LONG_DIGEST.sub("", text)):
        return ""
    return "write an image like registry.example.org/name:tag, with a lowercase name and without https://"


def split_url(text: str) -> SplitResult:
    """Split a URL. One that cannot be parsed has no scheme and no host."""
    try:
        return urlsplit(text)
    except ValueError:
        return urlsplit("")


def url_error(text: str) -> str:
    """Check the host and port of a URL. The reason never quotes the URL, which may contain a password."""
    parts = split_url(text.strip())
    if not parts.hostname or re.search(r"\s", parts.netloc):
        return "the URL has no valid host"
    try:
        has_valid_port = parts.port != 0
    except ValueError:
        has_valid_port = False
    if not has_valid_port:
        return "the URL's port must be a number from 1 to 65535"
    if parts.hostname.isascii() and ":" not in parts.hostname and (reason := host_error(parts.hostname)):
        return f"the URL has no valid host: {reason}"
    return ""


def absolute_path_error(text: str) -> str:
    """Check a path on the machines, where a relative one has no base."""
    return "" if text.startswith("/") else "a path on the machines must be absolute"


def local_path_error(text: str) -> str:
    """Check a path on the admin host. The stage that reads the file reports if it is missing."""
    return "" if text.strip() and "\0" not in text else "a path cannot be empty or have a NUL character"
