"""Publishes the extension-apiserver-authentication ConfigMap for extension API servers.

Source: kubernetes/pkg/controlplane/controller/clusterauthenticationtrust.
"""

import json
import re
from datetime import datetime, timedelta
from pathlib import Path

import msgspec
from cryptography import x509

from control_plane.api.meta import Object
from control_plane.apiserver.authentication.factory import AuthenticationOptions
from control_plane.apiserver.bootstrap import writer

NAMESPACE = "kube-system"
NAME = "extension-apiserver-authentication"
#: How long an expired CA is kept, in case the clocks differ.
_CLOCK_SKEW = timedelta(minutes=5)
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----\n?")


def desired_config_map_data(options: AuthenticationOptions) -> dict[str, str]:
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


def merge_config_map_data(
    existing_data: dict[str, str], desired: dict[str, str], now: datetime | None = None
) -> dict[str, str]:
    """Combines CA bundles and lists, because API servers differ during a rotation or a rollout.

    CAs of other servers are dropped if they have expired at ``now``.
    """
    result = {**existing_data, **desired}
    for key in existing_data.keys() & desired.keys():
        if key.endswith("ca-file"):
            own_cas = _split_pem_bundle(desired[key])
            retained_pems = [
                pem
                for pem in _split_pem_bundle(existing_data[key])
                if pem in own_cas or not _is_expired(pem, now)
            ]
            result[key] = "\n".join(dict.fromkeys([*retained_pems, *own_cas])) + "\n"
        else:
            names = dict.fromkeys(
                [*_decode_string_list(existing_data[key]), *_decode_string_list(desired[key])]
            )
            result[key] = json.dumps(list(names), separators=(",", ":"))
    return result


def _split_pem_bundle(bundle: str) -> list[str]:
    return [pem.strip() for pem in _CERTIFICATE.findall(bundle)]


def _is_expired(pem: str, now: datetime | None) -> bool:
    if now is None:
        return False
    try:
        return x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc < now - _CLOCK_SKEW
    except ValueError:
        return True  # Extension API servers could not load the bundle.


def _decode_string_list(text: str) -> list[str]:
    """Decodes a JSON list of strings. Anything else is replaced by this server's list."""
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.DecodeError:
        return []


async def publish_authentication_info(
    write: writer.Writer, options: AuthenticationOptions, now: datetime | None = None
) -> None:
    """Creates the ConfigMap, or adds this server's data to it.

    Raises: OSError, StatusError, BackendUnavailable.
    """
    data = desired_config_map_data(options)
    if not data:
        return
    config_map: Object = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME, "namespace": NAMESPACE},
        "data": data,
    }

    def merge_into_config_map(existing_config_map: Object) -> Object | None:
        existing_data = existing_config_map.get("data") or {}
        new_data = merge_config_map_data(existing_data, data, now)
        is_unchanged = {key: value.strip() for key, value in new_data.items()} == {
            key: value.strip() for key, value in existing_data.items()
        }
        return None if is_unchanged else {**existing_config_map, "data": new_data}

    await write.create_or_update(writer.CONFIG_MAPS, config_map, merge_into_config_map)
