"""Validation of ``windowsOptions`` in security contexts.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateWindowsSecurityContextOptions).
"""

import re
from typing import Final

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_CREDENTIAL_SPEC: Final = 64 * 1024
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_NET_BIOS: Final = re.compile(r'[^\\/:*?"<>|.][^\\/:*?"<>|]{0,14}')
_DNS_LABEL: Final = "[a-zA-Z0-9](?:[a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?"
_DNS: Final = re.compile(rf"{_DNS_LABEL}(?:\.{_DNS_LABEL})*")
_BAD_USER: Final = re.compile(r'["/\\:;|=,+*?<>@\[\]]')


def validate_windows_options(options: Object | None, path: str, field_errors: FieldErrors) -> None:
    if not options:
        return
    name = options.get("gmsaCredentialSpecName")
    if name is not None:
        common.validate_dns_subdomain(name, f"{path}.gmsaCredentialSpecName", field_errors)
    spec = options.get("gmsaCredentialSpec")
    if spec is not None:
        field_path = f"{path}.gmsaCredentialSpec"
        if not spec:
            field_errors.append(
                errors.field_invalid(field_path, spec, "gmsaCredentialSpec cannot be an empty string")
            )
        elif len(spec.encode()) > _MAX_CREDENTIAL_SPEC:
            field_errors.append(
                errors.field_invalid(field_path, spec, "gmsaCredentialSpec size must be under 64 KiB")
            )
    user = options.get("runAsUserName")
    for text in _user_name_errors(user) if user is not None else ():
        field_errors.append(errors.field_invalid(f"{path}.runAsUserName", user, text))


def _user_name_errors(text: str) -> list[str]:
    if not text:
        return ["runAsUserName cannot be an empty string"]
    if _CONTROL.search(text):
        return ["runAsUserName cannot contain control characters"]
    domain, backslash, user = text.rpartition("\\")
    if "\\" in domain:
        return ["runAsUserName cannot contain more than one backslash"]
    messages = []
    if len(domain) >= 256:
        messages.append("runAsUserName's Domain length must be under 256 characters")
    if backslash and not (_NET_BIOS.fullmatch(domain) or _DNS.fullmatch(domain)):
        messages.append("runAsUserName's Domain doesn't match the NetBios nor the DNS format")
    if not user:
        messages.append("runAsUserName's User cannot be empty")
    elif len(user) > 104:
        messages.append("runAsUserName's User length must not be longer than 104 characters")
    if re.fullmatch(r"[. ]+", user):
        messages.append("runAsUserName's User cannot contain only periods or spaces")
    if _BAD_USER.search(user):
        messages.append("runAsUserName's User cannot contain the following characters: \"/\\:;|=,+*?<>@[]")
    return messages
