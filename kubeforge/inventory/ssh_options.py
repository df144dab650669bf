"""Writes file names into OpenSSH's options, which split values at spaces and expand `%` and `${NAME}`.

Source: ssh_config(5), "TOKENS".
"""

import os
import re
import shlex

NON_INTERACTIVE_ARGS = ("-o", "RemoteCommand=none", "-o", "RequestTTY=no", "-o", "ClearAllForwardings=yes")
"""Overrides what users configure for their interactive logins, and what would break our commands."""
_PINNING = re.compile(r'-o UserKnownHostsFile=".*" -o StrictHostKeyChecking=accept-new')
_DOLLAR = "KUBEFORGE_DOLLAR_SIGN"


def escape_path(path: str | os.PathLike[str]) -> str:
    """Return a path as it must be written between double quotes."""
    text = re.sub(r'[\\"]', r"\\\g<0>", os.fspath(path)).replace("%", "%%")
    if "${" in text:
        os.environ[_DOLLAR] = "$"  # ssh has no escape for this, but does not expand a variable's value again.
    return text.replace("${", f"${{{_DOLLAR}}}{{")


def unescape_path(text: str) -> str:
    """Undo `escape_path`."""
    return re.sub(r'\\([\\"])', r"\1", text).replace("%%", "%").replace(f"${{{_DOLLAR}}}", "$")


def known_hosts_args(path: str | os.PathLike[str]) -> list[str]:
    """Return ssh's arguments to use this file of host keys."""
    return ["-o", f'UserKnownHostsFile="{escape_path(path)}"']


def pinning_args(path: str | os.PathLike[str]) -> list[str]:
    """Return ssh's arguments to use this file of host keys, and to add those of new hosts to it."""
    return [*known_hosts_args(path), "-o", "StrictHostKeyChecking=accept-new"]


def without_pinning_args(arguments: str) -> str:
    """Remove the `pinning_args` at the end, which would otherwise count as the user's own settings."""
    words = shlex.split(arguments)
    while _PINNING.fullmatch(" ".join(words[-4:])):
        del words[-4:]
    return shlex.join(words)


def identity_file_args(path: str | os.PathLike[str]) -> list[str]:
    """Return ssh's arguments to use this private key. `-i` cannot express a name with a percent sign."""
    return ["-o", f'IdentityFile="{escape_path(path)}"']
