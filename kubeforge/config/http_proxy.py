"""The HTTP proxy that apt, containerd and backups use on the machines: the key `http_proxy`."""

import re
from collections.abc import Iterator
from urllib.parse import quote

import msgspec

_URL = re.compile(r"https?://(?:[\w.-]+|\[[0-9a-fA-F:]+\])(?::(?P<port>[0-9]{1,5}))?/?", re.ASCII)
_EXCEPTION = re.compile(r"(?:\*\.)?[\w.:/\[\]-]+", re.ASCII)


class HttpProxySettings(msgspec.Struct, frozen=True, kw_only=True):
    """Proxy settings. `url` is used for all requests, unless `https_url` is set for HTTPS."""

    url: str = ""
    """The [proxy for apt, containerd and backups in S3](install.md#http-proxy), such as `http://proxy.example.org:3128`."""
    https_url: str = ""
    """The proxy for HTTPS requests, if it is not `url`."""
    username: str = ""
    """The proxy's user name."""
    password: str = ""
    """The proxy's password."""
    no_proxy: tuple[str, ...] = ()
    """Hosts, domains and CIDRs to reach directly, besides the cluster's own."""

    def urls_by_scheme(self) -> dict[str, str]:
        """Return the proxy for each scheme that has one, with the credentials in the URL."""
        userinfo = (
            f"{quote(self.username, safe='')}:{quote(self.password, safe='')}@" if self.username else ""
        )
        schemes = {"http": self.url, "https": self.https_url or self.url}
        return {scheme: url.replace("://", f"://{userinfo}", 1) for scheme, url in schemes.items() if url}


def validate_settings(settings: HttpProxySettings) -> Iterator[tuple[str, str]]:
    """Yield each error with its key. Messages never quote a URL, which may contain a password."""
    for key, url in (("url", settings.url), ("https_url", settings.https_url)):
        match = _URL.fullmatch(url)
        if "@" in url:
            yield key, "contains credentials; move them to http_proxy.username and http_proxy.password"
        elif url and not (match and 0 < int(match["port"] or 80) < 65536):
            yield key, "is not the URL of a proxy; write it like http://proxy.example.org:3128"
    if not settings.urls_by_scheme() and settings != HttpProxySettings():
        yield "url", "is required by the other proxy settings; set it, or remove http_proxy"
    if settings.password and not settings.username:
        yield "username", "is required with a password"
    for entry in settings.no_proxy:
        if not _EXCEPTION.fullmatch(entry):
            yield "no_proxy", f"{entry!r} is not a host, domain or CIDR; write one in each list item"
