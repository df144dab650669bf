"""Imports the registries.yaml of k3s and RKE2 as `registries` settings; pure.

Source: "Private Registry Configuration" in k3s's documentation.
"""

import re
from collections.abc import Sequence
from typing import Any

from kubeforge.inventory.importers.k3s_roles import Options
from kubeforge.inventory.importers.result import Imported
from kubeforge.inventory.importers.tracking import TrackedValue

_PLAIN_HTTP = re.compile(r"(localhost|127(\.\d+){3}|\[::1\]):(?!443\b)\d+(/.*)?")
_WHOLE_NAME = re.compile(r"\^?\(\.[*+]\)\$?")
_NAME_IN_PROJECT = re.compile(r"([\w./-]+)/\$(?:1|\{1\})")


def import_registries(config: TrackedValue, sources: Sequence[Options], result: Imported) -> None:
    """Import the content of registries.yaml, with the options of the machine that has it."""
    mirrors_only = True in [source["disable-default-registry-endpoint"].read_boolean() for source in sources]
    registries: dict[str, dict[str, Any]] = {}
    for name, entry in config["mirrors"].entries().items():
        if endpoints := entry["endpoint"].read_strings():
            project = _read_project(entry["rewrite"])
            registries[name] = {"mirrors": [_mirror_url(endpoint, project) for endpoint in endpoints]}
            if mirrors_only:
                registries[name]["fallback"] = False
    for name, entry in config["configs"].entries().items():
        entry["auth"].reject("put the credentials under registries, encrypted with ansible-vault")
        entry["tls.ca_file"].reject("put the certificate under registries, as ca")
        if entry["tls.insecure_skip_verify"].read_boolean():
            registries.setdefault(name, {})["insecure"] = True
    result.set_setting("registries", registries, config)


def _read_project(rewrite: TrackedValue) -> str:
    """Return the path that a rewrite puts before every image's name, as for Harbor's proxy caches."""
    rules = rewrite.entries()
    for pattern, replacement in rules.items():
        match = _NAME_IN_PROJECT.fullmatch(str(replacement.value))
        if match and len(rules) == 1 and _WHOLE_NAME.fullmatch(pattern):
            replacement.read_text()
            return match[1]
    if rules:
        rewrite.reject("a mirror can only put a path before all names, as in https://HOST/v2/PROJECT")
    return ""


def _mirror_url(endpoint: str, project: str) -> str:
    if "://" not in endpoint:
        endpoint = f"{'http' if _PLAIN_HTTP.fullmatch(endpoint) else 'https'}://{endpoint}"
    if not project:
        return endpoint
    endpoint = endpoint.rstrip("/")
    has_path = "/" in endpoint.partition("://")[2]
    return f"{endpoint}{'' if has_path else '/v2'}/{project}"
