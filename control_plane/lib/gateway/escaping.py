"""Percent-encodes user input so that it is safe in HAProxy's configuration."""

from urllib.parse import quote

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.references import Problem


def escape_log_format(value: str) -> str:
    """Encodes a value for an HAProxy log-format string.

    Raises: Problem.
    """
    encoded_value = quote(value, safe="").replace("~", "%7E")
    if len(encoded_value) > limits.FILTER_TEXT_BYTES:
        raise Problem("UnsupportedValue", f"a value of {len(value)} characters is too long")
    return f"%[str({encoded_value}),url_dec]" if encoded_value else ""
