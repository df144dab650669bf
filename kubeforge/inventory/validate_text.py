"""Validates the free-text settings and host variables that releases up to 0.3 accepted unchecked. No I/O.

A running cluster can have such a value in its inventory, so these errors are kept apart from those of
`validate`. They stop only the commands that apply the inventory, and a harmless one only stops the
installation of a new cluster or machine.
"""

import fnmatch
import re
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from kubeforge.config import decode, kubelets, registries, runtimes, schema, text_formats
from kubeforge.inventory import clouds, hybrid, model, pool_sizes, source_locations, validate_networks

Keys = source_locations.Keys
Check = Callable[[str], str]
"""Returns why a value cannot work, or "" if it can."""


class InvalidValue(msgspec.Struct, frozen=True):
    """A value that cannot work.

    A `harmless` one may merely have no effect on a running cluster, once a machine is installed whose
    name matches the pattern `machines`. The others make every `up` fail.
    """

    keys: Keys
    reason: str
    harmless: bool = True
    machines: str = "*"

    def is_tolerated(self, installed: Collection[str]) -> bool:
        """Return whether `up` can continue, given the names of the machines that are installed."""
        return self.harmless and bool(fnmatch.filter(installed, self.machines))


InvalidValues = Iterator[InvalidValue]


def _regex_validator(pattern: str, reason: str) -> Check:
    return lambda text: "" if re.fullmatch(pattern, text, re.ASCII) else reason


_VERSION = _regex_validator(r"v?\d+\.\d+(\.\d+([-+]\S+)?)?", "write a version like 1.37.0")
_CLOUD_NAME = _regex_validator(r"[\w.:-]+", "use the cloud's own identifier, which has no spaces or slashes")
_SYSCTL = _regex_validator(
    r"[\w./-]+\*?", "write a sysctl like net.core.somaxconn, or a prefix like net.core.*"
)
_ANNOTATION_PATTERN = _regex_validator(
    r"\S+", "write an annotation's key, or a pattern like io.katacontainers.*"
)
_INDEX = _regex_validator(
    r'<.+>|(?![-_+])[^A-Z\s\\/*?"<>|,#]+',
    'an index name is lowercase, does not start with - _ +, and has no spaces or \\ / * ? " < > | , #',
)
_TENANT = _regex_validator(
    r"[\w!.*'()|-]{1,150}", "a tenant has at most 150 letters, digits and ! - _ . * ' ( )"
)
_BASIC_AUTH_USER = _regex_validator(r"[^:]*", "HTTP basic authentication does not allow ':' in a user name")


def find_invalid_values(inventory: model.Inventory, raw_settings: Mapping[str, Any]) -> list[InvalidValue]:
    """Return every invalid value. `raw_settings` are the settings before they were decoded."""
    settings = inventory.settings
    checks = (
        _validate_api_settings,
        _validate_name_settings,
        _validate_image_settings,
        _validate_url_settings,
        _validate_path_settings,
        _validate_log_settings,
        _validate_runtime_settings,
        _validate_cloud_settings,
        _validate_pool_settings,
    )
    return [
        *(value for check in checks for value in check(settings)),
        *_validate_no_unknown_keys(raw_settings),
        *(value for machine in inventory.machines for value in _validate_host_variables(inventory, machine)),
    ]


def _setting_path(*keys: str) -> Keys:
    return (*source_locations.SETTINGS, *keys)


def _validate_each_value(
    keys: Keys, check: Check, texts: Iterable[str], *, harmless: bool = True
) -> InvalidValues:
    for text in texts:
        if reason := check(text):
            yield InvalidValue(keys, f"{text!r} is not valid: {reason}", harmless)


def _validate_optional_value(keys: Keys, check: Check, text: str, *, harmless: bool = True) -> InvalidValues:
    """Check a value that selects the default if it is empty."""
    return _validate_each_value(keys, check, [text] if text else [], harmless=harmless)


def _validate_labels(keys: Keys, labels: Mapping[str, str], *, harmless: bool = False) -> InvalidValues:
    yield from _validate_each_value(keys, text_formats.label_key_error, labels, harmless=harmless)
    for key, value in labels.items():
        yield from _validate_each_value(
            (*keys, key), text_formats.label_value_error, [value], harmless=harmless
        )


def _validate_taints(keys: Keys, taints: Iterable[Mapping[str, str]]) -> InvalidValues:
    """Check taints. They are harmless on a node that has registered, because only registration uses them."""
    seen = set()
    for taint in taints:
        key, effect = taint["key"], taint["effect"]
        yield from _validate_each_value(keys, text_formats.label_key_error, [key])
        yield from _validate_each_value(keys, text_formats.label_value_error, [taint.get("value", "")])
        if (key, effect) in seen:
            yield InvalidValue(keys, f"{key}:{effect} is listed twice; a node can have only one of them")
        seen.add((key, effect))


def _validate_api_settings(settings: schema.ClusterSettings) -> InvalidValues:
    api = settings.api
    yield from _validate_optional_value(
        _setting_path("api", "host"), text_formats.host_error, api.host, harmless=False
    )
    for name in api.extra_sans:
        # A certificate can hold any ASCII text as a name, although no client would match it.
        check = text_formats.san_error
        yield from _validate_each_value(
            _setting_path("api", "extra_sans"), check, [name], harmless=name.isascii()
        )


def _validate_name_settings(settings: schema.ClusterSettings) -> InvalidValues:
    for path, check, text in (
        ("kubernetes_version", _VERSION, settings.kubernetes_version),
        ("cluster_domain", text_formats.dns_name_error, settings.cluster_domain),
        ("api.vip_interface", text_formats.interface_name_error, settings.api.vip_interface),
        (
            "metal_load_balancer.interface",
            text_formats.interface_name_error,
            settings.metal_load_balancer.interface,
        ),
        ("backup.s3.region", _CLOUD_NAME, settings.backup.s3.region),
    ):
        yield from _validate_optional_value(_setting_path(*path.split(".")), check, text)
    names = filter(None, settings.gateway.default_certificate.split("/"))
    yield from _validate_each_value(
        _setting_path("gateway", "default_certificate"), text_formats.dns_name_error, names
    )
    yield from _validate_each_value(
        _setting_path("gateway", "classes"), text_formats.dns_name_error, settings.gateway.classes
    )
    for number, peer in enumerate(settings.network.bgp.peers, start=1):
        keys = _setting_path("network", "bgp", "peers", str(number), "node_selector")
        yield from _validate_labels(keys, peer.node_selector, harmless=True)


def _validate_image_settings(settings: schema.ClusterSettings) -> InvalidValues:
    images = {"images.pause": settings.images.pause, "images.test": settings.images.test}
    images["dns.image"] = settings.dns.image
    for name, image in msgspec.structs.asdict(settings.images.csi).items():
        images[f"images.csi.{name}"] = image
    for path, image in images.items():
        yield from _validate_optional_value(
            _setting_path(*path.split(".")), text_formats.image_reference_error, image
        )


def _validate_url_settings(settings: schema.ClusterSettings) -> InvalidValues:
    urls: list[tuple[Keys, str]] = [
        (("logs", "url"), settings.logs.url),
        (("backup", "s3", "endpoint"), settings.backup.s3.endpoint),
        (("software", "mirror"), settings.software.mirror),
        (("libvirt", "image"), settings.libvirt.image),
        (("http_proxy", "url"), settings.http_proxy.url),
        (("http_proxy", "https_url"), settings.http_proxy.https_url),
    ]
    for name, registry in settings.registries.items():
        urls += [(("registries", name, "mirrors"), mirror) for mirror in registry.mirrors]
        if name != registries.ALL:
            urls.append((("registries", name), f"https://{name}"))
    for number, addon in enumerate(settings.addons, start=1):
        keys = ("addons", str(number))
        urls.append(((*keys, "chart", "repository"), addon.chart.repository))
        urls.append(((*keys, "chart", "name"), addon.chart.name))
        urls += [((*keys, "manifests"), item.url) for item in addon.manifests if not isinstance(item, str)]
    for path, url in urls:
        if "://" in url and (reason := text_formats.url_error(url)):
            yield InvalidValue(_setting_path(*path), reason)


def _validate_path_settings(settings: schema.ClusterSettings) -> InvalidValues:
    yield from _validate_each_value(
        _setting_path("images", "archives"), text_formats.local_path_error, settings.images.archives
    )
    yield from _validate_each_value(
        _setting_path("scheduler", "plugins"), text_formats.local_path_error, settings.scheduler.plugins
    )
    air_gap = [settings.software.air_gap] if settings.software.air_gap else []
    yield from _validate_each_value(
        _setting_path("software", "air_gap"), text_formats.local_path_error, air_gap
    )
    for number, addon in enumerate(settings.addons, start=1):
        keys = _setting_path("addons", str(number), "chart", "value_files")
        yield from _validate_each_value(keys, text_formats.local_path_error, addon.chart.value_files)


def _validate_log_settings(settings: schema.ClusterSettings) -> InvalidValues:
    logs = settings.logs
    yield from _validate_optional_value(_setting_path("logs", "index"), _INDEX, logs.index)
    yield from _validate_optional_value(_setting_path("logs", "tenant"), _TENANT, logs.tenant)
    yield from _validate_optional_value(_setting_path("logs", "username"), _BASIC_AUTH_USER, logs.username)
    yield from _validate_each_value(
        _setting_path("logs", "pod_labels"), text_formats.label_key_error, logs.pod_labels
    )
    if not logs.token.strip().isprintable():
        yield InvalidValue(
            _setting_path("logs", "token"), "a token cannot have line breaks; write it on one line"
        )


def _validate_runtime_settings(settings: schema.ClusterSettings) -> InvalidValues:
    for name, runtime in settings.runtimes.items():
        keys = _setting_path("runtimes", name)
        yield from _validate_optional_value(
            (*keys, "config"), text_formats.absolute_path_error, runtime.config
        )
        yield from _validate_each_value((*keys, "annotations"), _ANNOTATION_PATTERN, runtime.annotations)
        yield from _validate_each_value(
            (*keys, "overhead"), text_formats.label_key_error, runtime.overhead, harmless=False
        )
        yield from _validate_labels((*keys, "node_selector"), runtime.node_selector)


def _validate_cloud_settings(settings: schema.ClusterSettings) -> InvalidValues:
    if not clouds.is_cloud_provider(settings):
        return
    cloud = settings.cloud
    yield from _validate_optional_value(_setting_path("cloud", "region"), _CLOUD_NAME, cloud.region)
    yield from _validate_each_value(_setting_path("cloud", "zones"), _CLOUD_NAME, cloud.zones)
    yield from _validate_optional_value(_setting_path("cloud", "project"), _CLOUD_NAME, cloud.project)
    yield from _validate_optional_value(
        _setting_path("cloud", "dns", "name"), text_formats.dns_name_error, cloud.dns.name
    )
    yield from _validate_optional_value(
        _setting_path("cloud", "control_plane", "size"), _CLOUD_NAME, cloud.control_plane.size
    )
    for number, pool in enumerate(cloud.pools, start=1):
        yield from _validate_optional_value(
            _setting_path("cloud", "pools", str(number), "size"), _CLOUD_NAME, pool.size
        )


def _validate_pool_settings(settings: schema.ClusterSettings) -> InvalidValues:
    section = settings.provider if settings.is_hosted else "cloud"
    for number, pool in enumerate(pool_sizes.provider_pools(settings), start=1):
        keys = _setting_path(section, "pools", str(number))
        yield from _validate_labels((*keys, "labels"), pool.labels)
        for value in (
            *_validate_taints((*keys, "taints"), pool.taints),
            *_validate_kubelet_sysctls(keys, pool.kubelet),
        ):
            yield msgspec.structs.replace(value, machines=f"{pool.name}-[0-9]*")


def _validate_kubelet_sysctls(parent: Keys, kubelet: kubelets.KubeletSettings) -> InvalidValues:
    return _validate_each_value(
        (*parent, "kubelet", "allowed_unsafe_sysctls"), _SYSCTL, kubelet.allowed_unsafe_sysctls
    )


def _validate_no_unknown_keys(raw_settings: Mapping[str, Any]) -> InvalidValues:
    """Report the misspelled keys that decoding ignores."""
    sections: dict[str, type[msgspec.Struct]] = {
        "registries": registries.RegistrySettings,
        "runtimes": runtimes.RuntimeSettings,
    }
    for section, struct_type in sections.items():
        valid_keys = [field.name for field in msgspec.structs.fields(struct_type)]
        for name, entry in raw_settings.get(section, {}).items():
            for key in map(str, entry):
                if key not in valid_keys:
                    reason = f"unknown key; {decode.did_you_mean(key, valid_keys)}"
                    yield InvalidValue(_setting_path(section, str(name), key), reason)


def _validate_host_variables(inventory: model.Inventory, machine: model.Machine) -> InvalidValues:
    """Check the host variables of a machine that the inventory lists.

    `_validate_pool_settings` checks the others.
    """
    settings = inventory.settings
    if clouds.is_cloud_provider(settings) and not hybrid.is_outside_cloud(machine):
        return
    if any(machine.labels.get(clouds.POOL_LABEL) == pool.name for pool in settings.hosted_settings.pools):
        return
    keys = validate_networks.machine_key_path(machine)
    values = list(_validate_connection_variables(keys, machine))
    if {"control_plane", "workers"} & set(machine.groups):
        values += _validate_labels((*keys, "kubeforge_node_labels"), machine.labels)
        values += _validate_taints((*keys, "kubeforge_node_taints"), machine.taints or ())
        values += _validate_kubelet_sysctls(keys, machine.kubelet)
    for value in values:
        yield msgspec.structs.replace(value, machines=machine.name)


def _validate_connection_variables(keys: Keys, machine: model.Machine) -> InvalidValues:
    for name, check in (
        ("ansible_host", text_formats.ssh_host_error),
        ("ansible_user", text_formats.user_name_error),
        ("ansible_port", text_formats.port_error),
    ):
        yield from _validate_optional_value((*keys, name), check, str(machine.variables.get(name) or ""))
    for name in ("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args"):
        try:
            shlex.split(str(machine.variables.get(name) or ""))
        except ValueError as error:
            reason = f"cannot be split into arguments: {str(error).lower()}"
            yield InvalidValue((*keys, name), reason, harmless=False)
