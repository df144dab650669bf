"""Parses the name servers, domains and addresses of DNS settings, for the inventory and for cluster-dns."""

import contextlib
import ipaddress
import re

_LABEL = re.compile(r"[a-z0-9_][a-z0-9_-]{0,62}")
_WITH_PORT = re.compile(r"(?:\[([0-9a-fA-F:.]+)\]|([0-9.]+)):([0-9]{1,5})")


def parse_address(text: str) -> str:
    """Return an IP address in canonical form. Raises: ValueError."""
    if "%" not in text:  # A zone index can hold any text.
        with contextlib.suppress(ValueError):
            return str(ipaddress.ip_address(text))
    raise ValueError(f"{text!r} is not an IP address")


def parse_server(text: str, default_port: int = 53) -> tuple[str, int]:
    """Return the address and port of a name server. Raises: ValueError."""
    match = _WITH_PORT.fullmatch(text)
    host, port = (match[1] or match[2], int(match[3])) if match else (text, default_port)
    if 0 < port < 65536:
        with contextlib.suppress(ValueError):
            return parse_address(host), port
    raise ValueError(f"{text!r} is not a name server; write 192.0.2.53, 192.0.2.53:5353 or [2001:db8::53]:53")


def parse_domain(text: str) -> str:
    """Return a domain name in lower case, without the final dot. Raises: ValueError."""
    name = text.lower().removesuffix(".")
    if len(name) > 253 or not all(map(_LABEL.fullmatch, name.split("."))):
        raise ValueError(f"{text!r} is not a domain name, such as corp.example.org")
    return name


def parse_host(text: str) -> str:
    """Like `parse_domain`, but `*.` may come first, for all names below the domain. Raises: ValueError."""
    wildcard = "*." if text.startswith("*.") else ""
    try:
        return wildcard + parse_domain(text.removeprefix(wildcard))
    except ValueError:
        raise ValueError(f"{text!r} is not a domain name, such as git.example.org or *.example.org") from None
