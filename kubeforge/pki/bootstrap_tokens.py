"""Derives each joining node's bootstrap token from the secret of a run; pure."""

import hmac

ALPHABET = "abcdefghijklmnopqrstuvwxyz0123456789"


def token_for_node(secret: str, node: str) -> str:
    """Return a token from which the node can learn neither the secret nor another node's token."""
    number = int.from_bytes(hmac.digest(secret.encode(), node.encode(), "sha256"))
    text = "".join(ALPHABET[number // len(ALPHABET) ** place % len(ALPHABET)] for place in range(22))
    return f"{text[:6]}.{text[6:]}"
