"""Decides which values a support bundle may show. Everything else is withheld; pure.

A value is shown if its setting is listed here, or if its form cannot hold a credential, such as a duration
or an IP address. A new setting is therefore withheld until somebody lists it.
"""

import ipaddress
import re
import typing
from collections.abc import Mapping
from typing import Any

import msgspec

MASK = "REDACTED"
#: Names that are withheld whatever their values look like.
SECRET_KEY = re.compile(
    r"pass(word|phrase|wd)?$|secret|token$|access.key|api.?key|key.?data|credential|auth$|headers?$"
    r"|webhook_url",
    re.I,
)
#: The text fields of the inventory's settings that are safe. For a mapping, that covers its values.
_SAFE_SETTINGS = frozenset(
    """
    name size sizes without zones zone region control_plane workers etcd load_balancer labels taints
    node_selector pod_labels overhead annotations kubernetes_version version containerd runc cni_plugins
    checksums image_checksum sha256 components machines image pause test driver provisioner attacher resizer
    registrar liveness_probe address addresses host extra_sans vip_interface interface bridge cluster_domain
    node_port_range upstream_servers stub_domains hosts dns_servers no_proxy pool_addresses router_ids
    announce network vpc private public security_groups namespace username schedule batch disk volume_tools
    groups user system_reserved kube_reserved reserved_system_cpus reserved_memory eviction_hard eviction_soft
    eviction_soft_grace_period cpu_manager_policy_options topology_manager_policy_options
    allowed_unsafe_sysctls restic
    """.split()  # noqa: SIM905
)
#: The flags and configuration fields of components whose text is safe, in lower case without hyphens.
_SAFE_FIELDS = frozenset(
    """
    apiversion kind mode name schedulername type operator effect capabilities cgroupdriver clusterdomain
    providerid cloudprovider clustername hostnameoverride nodelabels registerwithtaints authorizationmode
    enableadmissionplugins disableadmissionplugins controllers featuregates runtimeconfig tlsminversion
    tlsciphersuites ciphersuites kubeletpreferredaddresstypes proxymode scheduler loglevel cpumanagerpolicy
    memorymanagerpolicy topologymanagerpolicy topologymanagerscope swapbehavior hairpinmode
    requestheaderallowednames requestheaderusernameheaders requestheadergroupheaders requestheaderuidheaders
    servicenodeportrange initialclusterstate gateway encryption
    """.split()  # noqa: SIM905
)
_HARMLESS = re.compile(
    r"true|false|\d{1,5}(\.\d{1,3})?(%|m|[KMGT]i?)?|(\d{1,6}(ms|s|m|h)){1,3}"
    r"|(unix://)?/(etc|var|run|usr|opt|srv|dev|sys|proc|lib|bin|mnt|tmp)(/[\w.+-]{1,64}){0,12}/?"
)
_URL = re.compile(r"([a-z][a-z0-9+]{0,15}://)(.*)", re.DOTALL)
_HOST = re.compile(r"[\w.\[\]:-]{1,260}")
#: The largest number that is shown in a field of unknown meaning. A longer one could be a key.
_LARGEST_NUMBER = 9_999_999


def _is_address(text: str) -> bool:
    host, _, port = text.rpartition(":")
    for candidate in (text, host.strip("[]") if port.isdigit() else text):
        try:
            ipaddress.ip_network(candidate, strict=False)
        except ValueError:
            continue
        return "%" not in candidate
    return False


def _url_origin(url: re.Match[str]) -> str:
    """Keeps a URL's scheme, host and port. Its user, path and query can all hold credentials."""
    _, at_sign, location = url[2].rpartition("@")
    host, *path_parts = re.split(r"[/?#]", location, maxsplit=1)
    # After a path, an @ may belong to the path or to a password with a slash in it.
    if not _HOST.fullmatch(host) or (at_sign and re.search(r"[/?#].*@", url[2], re.DOTALL)):
        return url[1] + MASK
    return f"{url[1]}{MASK + at_sign if at_sign else ''}{host}{'/' + MASK if any(path_parts) else ''}"


class Filter:
    """Replaces values with ``MASK``, and collects what it has ``withheld_values`` and ``shown_values``."""

    def __init__(self) -> None:
        self.withheld_values: set[str] = set()
        self.shown_values: set[str] = set()

    def mask_value(self, value: Any) -> Any:
        """Masks a value entirely. An empty one stays, to show that it is not set."""
        for child in value.values() if isinstance(value, Mapping) else ():
            self.mask_value(child)
        for child in value if isinstance(value, (list, tuple)) else ():
            self.mask_value(child)
        if isinstance(value, (str, int)) and not isinstance(value, bool):
            self.withheld_values.add(str(value))
        return MASK if value else value

    def filter_text(self, name: str, value: str) -> str:
        """Filters the value of a flag or configuration field."""
        return self._filter_string_value(name, value, is_listed=name.lower().replace("-", "") in _SAFE_FIELDS)

    def _filter_string_value(self, name: str, value: str, *, is_listed: bool) -> str:
        items = value.split(",")
        if not is_listed and SECRET_KEY.search(name):
            return str(self.mask_value(value))
        if (is_listed and "://" not in value) or all(
            _HARMLESS.fullmatch(item) or _is_address(item) for item in items
        ):
            self.shown_values.add(value)
            return value
        urls = [_URL.fullmatch(item) for item in items]
        filtered_text = ",".join(_url_origin(url) for url in urls if url) if all(urls) else MASK
        if value and filtered_text != value and filtered_text != value.removesuffix("/"):
            self.withheld_values.add(value)
        return filtered_text if value else value

    def filter_data(self, value: Any, name: str = "") -> Any:
        """Filters data without a schema, such as a component's configuration or its flags."""
        if isinstance(value, str):
            return self.filter_text(name, value)
        if value is None or isinstance(value, bool):
            return value
        # Helm values hold secrets under any name.
        if name == "values" or SECRET_KEY.search(name):
            return self.mask_value(value)
        if isinstance(value, Mapping):
            return {self.filter_key(key): self.filter_data(child, str(key)) for key, child in value.items()}
        if isinstance(value, (list, tuple)):
            return [self.filter_data(child, name) for child in value]
        is_small = isinstance(value, (int, float)) and abs(value) <= _LARGEST_NUMBER
        return value if is_small else self.mask_value(value)

    def filter_key(self, key: object) -> str:
        return self.filter_text("", str(key)) if "://" in str(key) else str(key)

    def filter_settings(self, value: Any, name: str = "") -> Any:
        """Filters the inventory's typed settings. Choices, numbers and addresses are safe by their types."""
        if isinstance(value, msgspec.Struct):
            return {
                field.encode_name: getattr(value, field.name)
                if typing.get_origin(field.type) is typing.Literal
                else self.filter_settings(getattr(value, field.name), field.name)
                for field in msgspec.structs.fields(value)
            }
        if name in ("config", "proxy_config", "component_flags", "values"):
            return self.filter_data(value, name)
        if isinstance(value, str):
            return self._filter_string_value(name, value, is_listed=name in _SAFE_SETTINGS)
        if isinstance(value, Mapping):
            return {self.filter_key(key): self.filter_settings(child, name) for key, child in value.items()}
        if isinstance(value, (list, tuple)):
            return [self.filter_settings(child, name) for child in value]
        return value if value is None or isinstance(value, (int, float)) else str(value)
