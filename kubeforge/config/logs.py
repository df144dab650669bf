"""The `logs` setting: shipping the cluster's logs to a central backend."""

from collections.abc import Iterator
from typing import Any, Literal
from urllib.parse import urlsplit

import msgspec

from control_plane.api import quantity
from kubeforge.config import text_formats

Kind = Literal["", "loki", "elasticsearch", "opensearch", "syslog"]
_SCHEMES = {"syslog": ("tcp", "tls")}
_EXAMPLES = {
    "loki": "https://loki.example.com",
    "syslog": "tls://syslog.example.com:6514",
}
_BACKENDS_BY_SETTING = {"tenant": ("loki",), "index": ("elasticsearch", "opensearch")}
"""Settings that apply only to some backends."""


class LogSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The log backend and what is sent to it. Nothing is sent without `store` and `url`."""

    store: Kind = ""
    """The backend to which the nodes [ship logs](logs.md). Disabled if empty."""
    url: str = ""
    """The backend's URL. A syslog server's starts with `tls://` or `tcp://`."""
    username: str = ""
    """The backend's user name."""
    password: str = ""
    """The backend's password."""
    token: str = ""
    """A bearer token or an Elasticsearch API key, instead of a password."""
    ca: str = ""
    """The backend's CA certificate (PEM), if the system does not trust it."""
    tenant: str = ""
    """The tenant, for a multi-tenant Loki."""
    index: str = ""
    """The index or data stream. Defaults to `logs-kubernetes-default`."""
    labels: dict[str, str] = {}
    """Labels to add to every line: `{cluster: production}`."""
    pod_labels: tuple[str, ...] = ()
    """The pod labels to add to each pod's lines: `[app]`."""
    audit: bool = False
    """Also sends the API servers' audit log."""
    journal: bool = False
    """Also sends the journal of the cluster's systemd units."""
    disk: str = "1Gi"
    """The disk space on each node for unsent logs that the kubelet has already deleted."""


def validate_settings(settings: LogSettings) -> Iterator[tuple[str, str]]:
    """Yield the setting and what is wrong with it."""
    store = settings.store
    if not store:
        if settings.url:
            yield "store", "name the kind of backend at `url`: loki, elasticsearch, opensearch or syslog"
        return
    address = text_formats.split_url(settings.url)
    schemes = _SCHEMES.get(store, ("http", "https"))
    if address.scheme not in schemes or not address.hostname or not _has_valid_port(settings.url):
        example = _EXAMPLES.get(store, "https://search.example.com:9200")
        yield "url", f"{settings.url!r} is not a valid URL for {store}; write it like {example}"
    if bool(settings.username) != bool(settings.password):
        yield "username", "username and password must be set together"
    if settings.token and settings.username:
        yield "token", "token and username are mutually exclusive"
    if store == "syslog" and (settings.token or settings.username):
        yield "username", "syslog does not support credentials"
    for name, backends in _BACKENDS_BY_SETTING.items():
        if getattr(settings, name) and store not in backends:
            yield name, f"{store} does not support this setting; it is for {' and '.join(backends)}"
    if settings.ca and "-----BEGIN CERTIFICATE-----" not in settings.ca:
        yield "ca", "expected certificates in PEM, such as \"{{ lookup('file', 'ca.crt') }}\""
    try:
        buffer_bytes = quantity.value(settings.disk)
    except ValueError:
        buffer_bytes = -1
    if buffer_bytes < 0:
        yield "disk", f"{settings.disk!r} is not a size; write it like 1Gi"


def _has_valid_port(url: str) -> bool:
    """Return whether the URL's port is valid or absent."""
    try:
        return urlsplit(url).port != 0
    except ValueError:
        return False


def ansible_variables(settings: LogSettings) -> dict[str, Any]:
    """Return the `kubeforge_logs` variable. Its `store` is in the log shipper's format."""
    store = {
        "store": "elasticsearch" if settings.store == "opensearch" else settings.store,
        "url": settings.url,
        "username": settings.username,
        "password": settings.password,
        "token": settings.token,
        "ca": settings.ca,
        "tenant": settings.tenant,
        "index": settings.index,
        "labels": dict(settings.labels),
        "pod_labels": list(settings.pod_labels),
    }
    return {
        "store": {name: value for name, value in store.items() if value},
        "audit": settings.audit,
        "journal": settings.journal,
        "disk": quantity.value(settings.disk),
    }
