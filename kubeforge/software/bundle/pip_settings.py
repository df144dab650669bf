"""Passes pip's index settings on to uv, which reads neither pip.conf nor the PIP_ variables.

The Makefile runs this file as a wrapper before any library is installed, so it imports only the standard
library:

    python -P pip_settings.py uv pip install ...

Source: pip's user guide, "Configuration".
"""

import configparser
import contextlib
import os
import sys
from collections.abc import Mapping, Sequence

_UV_INDEX_VARIABLES = ("UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_INDEX", "UV_EXTRA_INDEX_URL")


def _configuration_files(environment: Mapping[str, str]) -> list[str]:
    """Return pip's configuration files. Later ones take precedence."""
    named_file = environment.get("PIP_CONFIG_FILE", "")
    if named_file == os.devnull:
        return []
    home = environment.get("HOME") or os.path.expanduser("~")
    system = [*(environment.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":"), "/etc"]
    user = [environment.get("XDG_CONFIG_HOME") or f"{home}/.config"]
    if sys.platform == "darwin":
        system, user = ["/Library/Application Support"], [*user, f"{home}/Library/Application Support"]
    files = [f"{directory}/pip/pip.conf" if directory != "/etc" else "/etc/pip.conf" for directory in system]
    if not os.path.exists(named_file):
        files += [f"{home}/.pip/pip.conf", *(f"{directory}/pip/pip.conf" for directory in user)]
    return [*files, f"{sys.prefix}/pip.conf", named_file]


def read(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings with which pip installs and downloads packages, by their option names."""
    parser = configparser.RawConfigParser()
    for file in _configuration_files(environment):
        with contextlib.suppress(configparser.Error, UnicodeError):  # pip reports it, with the line.
            parser.read(file)
    sections = [name for name in ("global", "install", "download") if parser.has_section(name)]
    items = [item for name in sections for item in parser.items(name)]
    items += [(name[4:], value) for name, value in environment.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-"): value for name, value in items if value}


def for_uv(command: Sequence[str], environment: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Return a command such as `uv pip install ...` and its environment, with pip's settings added.

    uv's own variables take precedence. URLs may contain passwords, so they stay out of the arguments.
    """
    settings = read(environment)
    links = [os.path.expanduser(link) for link in settings.get("find-links", "").split()]
    variables = {
        # pip skips a missing directory, whereas uv fails.
        "UV_FIND_LINKS": ",".join(link for link in links if "://" in link or os.path.exists(link)),
        "UV_INSECURE_HOST": " ".join(settings.get("trusted-host", "").split()),
        "SSL_CERT_FILE": os.path.expanduser(settings.get("cert", "")),
        "SSL_CLIENT_CERT": os.path.expanduser(settings.get("client-cert", "")),
        "HTTP_PROXY": settings.get("proxy", ""),
        "HTTPS_PROXY": settings.get("proxy", ""),
        "UV_SYSTEM_CERTS": "true",  # pip trusts the system's CAs, which may include that of a mirror.
    }
    options = []
    if not any(environment.get(name) for name in _UV_INDEX_VARIABLES):
        variables["UV_DEFAULT_INDEX"] = settings.get("index-url", "")
        if extra_indexes := settings.get("extra-index-url", "").split():
            # pip looks for each version in all indexes. Versions are pinned, so uv can safely do the same.
            variables |= {"UV_INDEX": " ".join(extra_indexes), "UV_INDEX_STRATEGY": "unsafe-best-match"}
        if settings.get("no-index", "").lower() in ("1", "true", "yes", "on", "y", "t"):
            options.append("--no-index")
    variables = {name: value for name, value in variables.items() if value}
    return [*command[:3], *options, *command[3:]], {**variables, **environment}


if __name__ == "__main__":
    os.execve(sys.argv[1], *for_uv(sys.argv[1:], os.environ))
