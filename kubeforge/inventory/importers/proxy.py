"""Imports the conventional proxy variables as `http_proxy` settings; pure."""

from urllib.parse import unquote

from kubeforge.inventory.importers.result import Imported
from kubeforge.inventory.importers.tracking import TrackedValue


def import_proxy_settings(
    result: Imported, http: TrackedValue, https: TrackedValue, *no_proxy: TrackedValue
) -> None:
    for setting, source in (("url", http), ("https_url", https)):
        scheme, _, address = source.read_text().rpartition("://")
        userinfo, _, host = address.rpartition("@")
        username, _, password = userinfo.partition(":")
        url = f"{scheme or 'http'}://{host}"
        if host and not scheme.startswith("socks"):
            if url != result.get("http_proxy.url"):
                result.set_setting(f"http_proxy.{setting}", url, source)
            result.set_setting("http_proxy.username", unquote(username), source)
            result.set_setting("http_proxy.password", unquote(password), source)
        elif host:
            source.reject("only HTTP proxies are supported")
    if result.get("http_proxy"):
        result.extend_list_setting(
            "http_proxy.no_proxy", [entry for item in no_proxy for entry in item.read_comma_separated()]
        )
