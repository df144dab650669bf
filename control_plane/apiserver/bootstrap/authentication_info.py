"""Publishes the extension-apiserver-authentication ConfigMap for extension API servers.

Source: kubernetes/pkg/controlplane/controller/clusterauthenticationtrust.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from control_plane.api.meta import Object
from control_plane.apiserver.authentication.factory import AuthenticationOptions
from control_plane.apiserver.bootstrap import writer

NAMESPACE = "kube-system"
NAME = "extension-apiserver-authentication"
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----\n?")


def wanted_data(options: AuthenticationOptions) -> dict[str, str]:
    """Returns the ConfigMap's data for this server's CAs and request headers.

    Raises: OSError.
    """
    data: dict[str, str] = {}
    if options.client_ca_file:
        data["client-ca-file"] = Path(options.client_ca_file).read_text()
    if options.requestheader_client_ca_file:
        data["requestheader-client-ca-file"] = Path(options.requestheader_client_ca_file).read_text()
        for name, values in (
            ("allowed-names", options.requestheader_allowed_names),
            ("extra-headers-prefix", options.requestheader_extra_headers_prefix),
            ("group-headers", options.requestheader_group_headers),
            ("uid-headers", options.requestheader_uid_headers),
            ("username-headers", options.requestheader_username_headers),
        ):
            if values or name != "uid-headers":
                data[f"requestheader-{name}"] = json.dumps(list(values), separators=(",", ":"))
    return data


def merged(present: dict[str, str], wanted: dict[str, str]) -> dict[str, str]:
    """Merges the data and combines CA bundles, because API servers differ during a CA rotation."""
    result = {**present, **wanted}
    for name in ("client-ca-file", "requestheader-client-ca-file"):
        if name in present and name in wanted:
            found = [match.group(0).strip() for match in _CERTIFICATE.finditer(present[name])]
            for match in _CERTIFICATE.finditer(wanted[name]):
                if match.group(0).strip() not in found:
                    found.append(match.group(0).strip())
            result[name] = "\n".join(found) + "\n"
    return result


async def publish(write: writer.Writer, options: AuthenticationOptions) -> None:
    data = wanted_data(options)
    if not data:
        return
    config_map: Object = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME, "namespace": NAMESPACE},
        "data": data,
    }

    def change(found: Object) -> Object | None:
        present = found.get("data") or {}
        new = merged(present, data)
        same = {key: value.strip() for key, value in new.items()} == {
            key: value.strip() for key, value in present.items()
        }
        return None if same else {**found, "data": new}

    await write.ensure(writer.CONFIG_MAPS, config_map, change)
