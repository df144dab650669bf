"""Checks of names, label keys and values, ports, addresses and the like, with upstream's messages.

Each check returns the list of what is wrong, empty when the value is good. The caller (registry validation,
selectors, admission) puts the field path before the message.

Source: kubernetes/apimachinery pkg/util/validation/validation.go, ip.go, pkg/api/validation/path/name.go.
"""

import ipaddress
import re
import socket
from typing import Final

from control_plane.api import memo

DNS1123_LABEL_MAX_LENGTH: Final = 63
DNS1123_SUBDOMAIN_MAX_LENGTH: Final = 253
DNS1035_LABEL_MAX_LENGTH: Final = 63
LABEL_VALUE_MAX_LENGTH: Final = 63
QUALIFIED_NAME_MAX_LENGTH: Final = 63
PORT_NAME_MAX_LENGTH: Final = 15

_DNS1123_LABEL: Final = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_DNS1123_SUBDOMAIN: Final = _DNS1123_LABEL + r"(\." + _DNS1123_LABEL + ")*"
_UNDERSCORE_LABEL: Final = "_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?"
_UNDERSCORE_SUBDOMAIN: Final = _UNDERSCORE_LABEL + r"(\." + _UNDERSCORE_LABEL + ")*"
_DNS1035_LABEL: Final = "[a-z]([-a-z0-9]*[a-z0-9])?"
_QUALIFIED_NAME: Final = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]"
_LABEL_VALUE: Final = "(" + _QUALIFIED_NAME + ")?"
_C_IDENTIFIER: Final = "[A-Za-z_][A-Za-z0-9_]*"
_CONFIG_KEY: Final = "[-._a-zA-Z0-9]+"
_HTTP_HEADER: Final = "[-A-Za-z0-9]+"
_PERCENT: Final = "[0-9]+%"
_HTTP_PATH: Final = r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+"
_WILDCARD: Final = r"\*\." + _DNS1123_SUBDOMAIN

_QUALIFIED_NAME_MESSAGE: Final = (
    "must consist of alphanumeric characters, '-', '_' or '.', "
    "and must start and end with an alphanumeric character"
)
_DNS1123_LABEL_MESSAGE: Final = (
    "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', "
    "and must start and end with an alphanumeric character"
)
_DNS1123_SUBDOMAIN_MESSAGE: Final = (
    "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', "
    "and must start and end with an alphanumeric character"
)
_DNS1035_MESSAGE: Final = (
    "a DNS-1035 label must consist of lower case alphanumeric characters or '-', "
    "start with an alphabetic character, and end with an alphanumeric character"
)
_C_IDENTIFIER_MESSAGE: Final = (
    "a valid C identifier must start with alphabetic character or '_', "
    "followed by a string of alphanumeric characters or '_'"
)
_COMPILED_PATTERNS: Final = {
    pattern: re.compile(pattern)
    for pattern in (
        _DNS1123_LABEL, _DNS1123_SUBDOMAIN, _DNS1035_LABEL, _QUALIFIED_NAME, _LABEL_VALUE, _C_IDENTIFIER,
        _CONFIG_KEY, _HTTP_HEADER, _PERCENT, _HTTP_PATH, _WILDCARD, _UNDERSCORE_SUBDOMAIN,
    )
}  # fmt: skip
#: The matcher needs time and memory for each label of these patterns, and a valid name has 253 characters.
_SUBDOMAIN_PATTERNS: Final = frozenset((_DNS1123_SUBDOMAIN, _WILDCARD, _UNDERSCORE_SUBDOMAIN))
_MAX_MATCH_LENGTH: Final = 4096


def max_length_error(length: int, unit: str = "characters") -> str:
    """Returns the length error. Upstream always counts bytes, but says so only for labels."""
    return f"must be no more than {length} {unit}"


def _exceeds_byte_length(text: str, limit: int) -> bool:
    return len(text) > limit or (not text.isascii() and len(text.encode()) > limit)


def empty_error() -> str:
    return "must be non-empty"


def inclusive_range_error(low: int, high: int) -> str:
    return f"must be between {low} and {high}, inclusive"


def regex_error(message: str, pattern: str, *examples: str) -> str:
    if not examples:
        return f"{message} (regex used for validation is '{pattern}')"
    examples_text = " or ".join(f"'{example}', " for example in examples)
    return f"{message} (e.g. {examples_text}regex used for validation is '{pattern}')"


def _matches_pattern(pattern: str, text: str) -> bool:
    if len(text) > _MAX_MATCH_LENGTH and pattern in _SUBDOMAIN_PATTERNS:
        return False
    return _COMPILED_PATTERNS[pattern].fullmatch(text) is not None


def is_qualified_name(text: str) -> list[str]:
    """A label or annotation key: `name` or `example.com/name`."""
    parts = text.split("/")
    errors: list[str] = []
    if len(parts) == 2:
        prefix, name = parts
        if not prefix:
            errors.append("prefix part " + empty_error())
        else:
            errors += ["prefix part " + message for message in _subdomain_errors(prefix, "bytes")]
    elif len(parts) == 1:
        name = parts[0]
    else:
        return [
            "a valid label key "
            + regex_error(_QUALIFIED_NAME_MESSAGE, _QUALIFIED_NAME, "MyName", "my.name", "123-abc")
            + " with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
        ]
    if not name:
        errors.append("name part " + empty_error())
    elif _exceeds_byte_length(name, QUALIFIED_NAME_MAX_LENGTH):
        errors.append("name part " + max_length_error(QUALIFIED_NAME_MAX_LENGTH, "bytes"))
    if not _matches_pattern(_QUALIFIED_NAME, name):
        errors.append(
            "name part "
            + regex_error(_QUALIFIED_NAME_MESSAGE, _QUALIFIED_NAME, "MyName", "my.name", "123-abc")
        )
    return errors


def is_label_value(text: str) -> list[str]:
    errors = []
    if _exceeds_byte_length(text, LABEL_VALUE_MAX_LENGTH):
        errors.append(max_length_error(LABEL_VALUE_MAX_LENGTH, "bytes"))
    if not _matches_pattern(_LABEL_VALUE, text):
        message = (
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', "
            "and must start and end with an alphanumeric character"
        )
        errors.append(regex_error(message, _LABEL_VALUE, "MyValue", "my_value", "12345"))
    return errors


def is_dns1123_label(text: str) -> list[str]:
    errors = (
        [max_length_error(DNS1123_LABEL_MAX_LENGTH)]
        if _exceeds_byte_length(text, DNS1123_LABEL_MAX_LENGTH)
        else []
    )
    if not _matches_pattern(_DNS1123_LABEL, text):
        if _matches_pattern(_DNS1123_SUBDOMAIN, text):
            errors.append("must not contain dots")
        else:
            errors.append(regex_error(_DNS1123_LABEL_MESSAGE, _DNS1123_LABEL, "my-name", "123-abc"))
    return errors


def is_dns1123_subdomain(text: str) -> list[str]:
    return _subdomain_errors(text, "characters")


def _subdomain_errors(text: str, unit: str) -> list[str]:
    errors = []
    if _exceeds_byte_length(text, DNS1123_SUBDOMAIN_MAX_LENGTH):
        errors.append(max_length_error(DNS1123_SUBDOMAIN_MAX_LENGTH, unit))
    if not _matches_pattern(_DNS1123_SUBDOMAIN, text):
        errors.append(regex_error(_DNS1123_SUBDOMAIN_MESSAGE, _DNS1123_SUBDOMAIN, "example.com"))
    return errors


def is_dns1123_subdomain_caseless(text: str) -> list[str]:
    """Validates a subdomain that may have capitals, as upstream allows in driver names."""
    errors = []
    if _exceeds_byte_length(text, DNS1123_SUBDOMAIN_MAX_LENGTH):
        errors.append(max_length_error(DNS1123_SUBDOMAIN_MAX_LENGTH, "bytes"))
    if not _matches_pattern(_DNS1123_SUBDOMAIN, text.lower()):
        message = _DNS1123_SUBDOMAIN_MESSAGE.replace("a lowercase", "an").replace("lower case ", "")
        errors.append(regex_error(message, _DNS1123_SUBDOMAIN, "Example.com"))
    return errors


def is_dns1123_subdomain_with_underscore(text: str) -> list[str]:
    """Validates a DNS search domain, which may contain underscores."""
    errors = []
    if _exceeds_byte_length(text, DNS1123_SUBDOMAIN_MAX_LENGTH):
        errors.append(max_length_error(DNS1123_SUBDOMAIN_MAX_LENGTH))
    if not _matches_pattern(_UNDERSCORE_SUBDOMAIN, text):
        message = _DNS1123_SUBDOMAIN_MESSAGE.replace("characters, '-'", "characters, '_', '-'")
        errors.append(regex_error(message, _UNDERSCORE_SUBDOMAIN, "example.com"))
    return errors


def is_dns1035_label(text: str) -> list[str]:
    errors = [max_length_error(DNS1035_LABEL_MAX_LENGTH)] if len(text) > DNS1035_LABEL_MAX_LENGTH else []
    if not _matches_pattern(_DNS1035_LABEL, text):
        errors.append(regex_error(_DNS1035_MESSAGE, _DNS1035_LABEL, "my-name", "abc-123"))
    return errors


def is_wildcard_dns1123_subdomain(text: str) -> list[str]:
    errors = (
        [max_length_error(DNS1123_SUBDOMAIN_MAX_LENGTH)] if len(text) > DNS1123_SUBDOMAIN_MAX_LENGTH else []
    )
    if not _matches_pattern(_WILDCARD, text):
        message = (
            "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, "
            "which must consist of lower case alphanumeric characters, '-' or '.' "
            "and end with an alphanumeric character"
        )
        errors.append(regex_error(message, _WILDCARD, "*.example.com"))
    return errors


def is_fully_qualified_domain_name(text: str) -> list[str]:
    """A domain name with at least two labels, which may end in a dot; each label is checked by itself."""
    if not text:
        return [empty_error()]
    name = text.removesuffix(".")
    errors = is_dns1123_subdomain(name)
    if errors:
        return errors
    if "." not in name:
        return ["should be a domain with at least two segments separated by dots"]
    return [message for label in name.split(".") for message in is_dns1123_label(label)]


def is_http_path(text: str) -> list[str]:
    return [] if _matches_pattern(_HTTP_PATH, text) else [regex_error("Invalid path", _HTTP_PATH)]


def is_c_identifier(text: str) -> list[str]:
    if _matches_pattern(_C_IDENTIFIER, text):
        return []
    return [regex_error(_C_IDENTIFIER_MESSAGE, _C_IDENTIFIER, "my_name", "MY_NAME", "MyName")]


def is_relaxed_env_var_name(text: str) -> list[str]:
    """What the API accepts for a container's `env[].name`: any printable ASCII but `=`."""
    if not text:
        return ["environment variable name " + empty_error()]
    if all(" " <= character <= "~" and character != "=" for character in text):
        return []
    return [
        "a valid environment variable name must consist only of printable ASCII characters other than '='"
    ]


def is_config_map_key(text: str) -> list[str]:
    errors = (
        [max_length_error(DNS1123_SUBDOMAIN_MAX_LENGTH)] if len(text) > DNS1123_SUBDOMAIN_MAX_LENGTH else []
    )
    if not _matches_pattern(_CONFIG_KEY, text):
        message = "a valid config key must consist of alphanumeric characters, '-', '_' or '.'"
        errors.append(regex_error(message, _CONFIG_KEY, "key.name", "KEY_NAME", "key-name"))
    return errors + _chdir_prefix_errors(text)


def _chdir_prefix_errors(text: str) -> list[str]:
    if text in (".", ".."):
        return [f"must not be '{text}'"]
    return ["must not start with '..'"] if text.startswith("..") else []


def is_http_header_name(text: str) -> list[str]:
    if _matches_pattern(_HTTP_HEADER, text):
        return []
    message = "a valid HTTP header must consist of alphanumeric characters or '-'"
    return [regex_error(message, _HTTP_HEADER, "X-Header-Name")]


def is_port_number(port: int) -> list[str]:
    return [] if 1 <= port <= 65535 else [inclusive_range_error(1, 65535)]


def is_group_id(number: int) -> list[str]:
    return [] if 0 <= number <= 2**31 - 1 else [inclusive_range_error(0, 2**31 - 1)]


def is_user_id(number: int) -> list[str]:
    return is_group_id(number)


def is_port_name(text: str) -> list[str]:
    """An IANA service name, as a container port or a probe's port may have."""
    errors = [max_length_error(PORT_NAME_MAX_LENGTH)] if len(text) > PORT_NAME_MAX_LENGTH else []
    if not re.fullmatch("[-a-z0-9]+", text):
        errors.append("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)")
    if not re.search("[a-z]", text):
        errors.append("must contain at least one letter (a-z)")
    if "--" in text:
        errors.append("must not contain consecutive hyphens")
    if text.startswith("-") or text.endswith("-"):
        errors.append("must not begin or end with a hyphen")
    return errors


def is_percent(text: str) -> list[str]:
    if _matches_pattern(_PERCENT, text):
        return []
    message = "a valid percent string must be a numeric string followed by an ending '%'"
    return [regex_error(message, _PERCENT, "1%", "93%")]


def is_ip(text: str) -> list[str]:
    """Validates a legacy IP field.

    Stored values are exempt (``validation.common.newly_introduced_errors``).
    """
    address = parse_ip(text)
    if address is None:
        return ["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"]
    if _has_leading_zero(text):
        return ["must not have leading 0s"]
    return ["must not be an IPv4-mapped IPv6 address"] if _is_ipv4_mapped(address) else []


def is_canonical_ip(text: str) -> list[str]:
    """Validates an IP in a newer field, which requires canonical form."""
    errors = is_ip(text)
    if errors or text == str(parse_ip(text)):
        return errors
    return [f'must be in canonical form ("{parse_ip(text)}")']


def is_cidr(text: str) -> list[str]:
    """Validates a legacy CIDR field.

    Stored values are exempt (``validation.common.newly_introduced_errors``).
    """
    network = parse_cidr(text)
    if network is None:
        return ["must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"]
    host, _, bits = text.partition("/")
    address = parse_ip(host)
    if _has_leading_zero(host) or (bits != "0" and bits[0] == "0"):
        return ["must not have leading 0s in IP or prefix length"]
    if address is not None and _is_ipv4_mapped(address):
        return ["must not have an IPv4-mapped IPv6 address"]
    if address != network.network_address:
        return ["must not have bits set beyond the prefix length"]
    return []


def is_canonical_cidr(text: str) -> list[str]:
    """Validates a CIDR in a newer field, which requires canonical form."""
    errors = is_cidr(text)
    if errors or text == str(parse_cidr(text)):
        return errors
    return [f'must be in canonical form ("{parse_cidr(text)}")']


def _has_leading_zero(text: str) -> bool:
    return len(text) <= 256 and _LEADING_ZERO.search(text) is not None


def _is_ipv4_mapped(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    return isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None


#: Leading zeros in a dotted decimal octet.
_LEADING_ZERO: Final = re.compile(r"(?:^|(?<=[.:]))0{1,64}(?=[0-9]{1,64}\.)|(?<=\.)0{1,64}(?=[0-9])")


_OCTET: Final = "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_ORDINARY_IPV4: Final = re.compile(rf"(?!(?:0|127|169|224)\.)(?:{_OCTET}\.){{3}}{_OCTET}")
#: Global and unique local addresses.
_ORDINARY_IPV6: Final = re.compile("(?:[23][0-9a-f]|f[cd])[0-9a-f]{2}:[0-9a-f:]{1,34}")


def ordinary_ip_family(text: str) -> str:
    """Returns "IPv4" or "IPv6" for a canonical address that is in no special range, and otherwise "".

    Such an address passes every check, and parsing it would take over ten times as long.
    """
    if _ORDINARY_IPV4.fullmatch(text):
        return "IPv4"
    if not _ORDINARY_IPV6.fullmatch(text):
        return ""
    try:
        canonical = socket.inet_ntop(socket.AF_INET6, socket.inet_pton(socket.AF_INET6, text))
    except OSError:
        return ""
    return "IPv6" if canonical == text else ""


@memo.bounded_cache(1024)
def parse_ip(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parses an IP address, or returns None. As upstream, zones are rejected.

    Leading zeros are read as decimal, because stored addresses may still have them.
    """
    try:
        return None if "%" in text else ipaddress.ip_address(text)
    except ValueError:
        pass
    if not _has_leading_zero(text):
        return None
    try:
        return ipaddress.ip_address(_LEADING_ZERO.sub("", text))
    except ValueError:
        return None


@memo.bounded_cache(1 << 16)
def canonical_ip(text: str) -> str:
    """Returns the one spelling of an IP address, or "" if it is invalid. A mapped address becomes IPv4.

    Stored objects may have leading zeros, which nft and ip read as octal.
    """
    address = parse_ip(text)
    return str(getattr(address, "ipv4_mapped", None) or address or "")


@memo.bounded_cache(1024)
def parse_cidr(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    """Parses a CIDR and clears its host bits, or returns None."""
    if not re.fullmatch(r"[0-9a-fA-F:.]+/[0-9]+", text):
        return None
    host, _, bits = text.partition("/")
    address = parse_ip(host)
    if address is None or len(bits) > 9 or int(bits) > address.max_prefixlen:
        return None
    return ipaddress.ip_network((address, int(bits)), strict=False)


def is_decimal_integer(text: str) -> list[str]:
    """Validates a numeric taint value, which has no plus sign or leading zeros."""
    if not text:
        return [empty_error()]
    return [] if _INTEGER.fullmatch(text) else ["must be a valid decimal integer in canonical form"]


_INTEGER: Final = re.compile("0|-?[1-9][0-9]*")


def is_path_segment_name(text: str) -> list[str]:
    """Validates a name that only has to be a safe URL path segment, as RBAC names do."""
    if text in (".", ".."):
        return [f"may not be '{text}'"]
    return [f"may not contain '{character}'" for character in ("/", "%") if character in text]


def name_is_dns_subdomain(name: str, prefix: bool) -> list[str]:
    """For object names; `prefix` says it is a generateName, which may end in a dash."""
    return is_dns1123_subdomain(_mask_trailing_dash(name) if prefix else name)


def validate_long_name(name: str, prefix: bool) -> list[str]:
    """Validates a subdomain name with upstream's newer messages. generateName is not checked."""
    messages = [] if prefix else is_dns1123_subdomain(name)
    return [text.replace("253 characters", "253 bytes") for text in messages]


def name_is_dns_label(name: str, prefix: bool) -> list[str]:
    return is_dns1123_label(_mask_trailing_dash(name) if prefix else name)


def name_is_dns1035_label(name: str, prefix: bool) -> list[str]:
    return is_dns1035_label(_mask_trailing_dash(name) if prefix else name)


def _mask_trailing_dash(name: str) -> str:
    return name[:-2] + "a" if len(name) > 1 and name.endswith("-") else name


def is_extended_resource(name: str) -> bool:
    """Whether a resource name has a domain outside kubernetes.io."""
    domain, slash, _ = name.partition("/")
    if not slash or name.startswith("requests."):
        return False
    return domain != "kubernetes.io" and not domain.endswith(".kubernetes.io")
