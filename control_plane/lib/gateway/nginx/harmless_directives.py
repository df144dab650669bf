"""The directives of snippets that the gateway can leave out, because they never deny a request; pure.

Anything that can is missing on purpose, and fails closed. That includes ``set_real_ip_from``, which changes
what source ranges see, and ``proxy_ssl_verify on``.

Source: the directive references of NGINX's HTTP modules, and ingress-nginx's nginx.tmpl.
"""

import re
from collections.abc import Sequence

from control_plane.lib.gateway.annotations import has_cookie_flags

#: Directives that describe what HAProxy does anyway, or tune NGINX's internals, by the pattern for their
#: arguments.
_BUILT_IN_NAMES = {
    re.compile(
        "on|off"
    ): """chunked_transfer_encoding log_not_found log_subrequest rewrite_log proxy_buffering
        proxy_request_buffering sendfile tcp_nodelay tcp_nopush proxy_socket_keepalive grpc_socket_keepalive
        proxy_ssl_session_reuse reset_timedout_connection absolute_redirect port_in_redirect
        server_name_in_redirect uninitialized_variable_warn http2_push_preload etag""",
    re.compile(
        "off"
    ): """proxy_cache proxy_intercept_errors proxy_redirect server_tokens proxy_ssl_verify grpc_ssl_verify
        proxy_ssl_server_name gzip brotli gunzip autoindex proxy_store proxy_cookie_domain proxy_cookie_path
        proxy_ignore_client_abort""",
    re.compile("on"): "proxy_pass_request_body proxy_pass_request_headers underscores_in_headers",
    re.compile(
        r"[\w ]+"
    ): """client_body_buffer_size client_body_timeout client_header_timeout keepalive_timeout
        keepalive_requests keepalive_time proxy_buffers proxy_busy_buffers_size proxy_max_temp_file_size
        proxy_temp_file_write_size proxy_headers_hash_bucket_size proxy_headers_hash_max_size send_timeout
        grpc_buffer_size output_buffers lingering_close lingering_time lingering_timeout
        http2_max_field_size http2_max_header_size http2_max_concurrent_streams http2_chunk_size""",
    re.compile(".+"): "proxy_cache_bypass proxy_no_cache proxy_pass_header grpc_pass_header",
    re.compile(r"1\.1"): "proxy_http_version",
}
_BUILT_IN = {name: pattern for pattern, names in _BUILT_IN_NAMES.items() for name in names.split()}
#: Restrictions that are turned off. The annotations that set one up still apply.
_BUILT_IN |= dict.fromkeys(
    (
        *("ssl_verify_client", "ssl_ocsp", "ssl_reject_handshake", "ssl_early_data", "modsecurity"),
        *("auth_basic", "auth_request", "auth_jwt", "disable_symlinks"),
    ),
    re.compile("off"),
)
_BUILT_IN["ssl_protocols"] = re.compile(r"(?=.*TLSv1\.2)(?=.*TLSv1\.3)[\w. ]+")

#: Directives with an effect that the gateway does not have: compression, caching, changes to bodies and
#: cookies, retries, error pages, logs and tracing.
_UNIMPLEMENTED = re.compile(
    r"""(gzip|brotli|zstd|gunzip|subs?_filter|proxy_cache|(proxy|grpc)_next_upstream|charset|ssl_stapling
        |opentracing|opentelemetry|limit_rate|resolver|proxy_cookie|ssl_session)(_\w+)?
    | (proxy|grpc)_(ignore_headers|connect_timeout|intercept_errors|ssl_(server_name|name|protocols|ciphers))
    | proxy_(redirect|http_version|ignore_client_abort|force_ranges|limit_rate|ssl_verify_depth)
    | source_charset | override_charset | default_type | error_page | recursive_error_pages | error_log
    | access_log | if_modified_since | server_tokens | ssl_ciphers | ssl_prefer_server_ciphers
    | ignore_invalid_headers""",
    re.VERBOSE,
)
#: Variables that only describe how a request was served. Response headers with them are left out.
DIAGNOSTIC_VARIABLE = re.compile(
    r"upstream_(addr|status|cache_status|(connect|header|response)_time)|request_time|msec|hostname"
    r"|time_(iso8601|local)|date_gmt|server_addr|proxy_upstream_name"
)


def is_built_in(name: str, arguments: Sequence[str]) -> bool:
    """Return whether leaving a directive out changes nothing that clients or pods depend on."""
    return name in _BUILT_IN and _BUILT_IN[name].fullmatch(" ".join(arguments)) is not None


def is_unimplemented(name: str) -> bool:
    """Return whether a directive can be left out with a warning, unless it ``is_protection``."""
    return len(name) <= 40 and _UNIMPLEMENTED.fullmatch(name) is not None


def is_protection(name: str, arguments: Sequence[str]) -> bool:
    """Return whether an unimplemented directive limits rates, or hardens TLS or cookies."""
    text = " ".join(arguments)
    if name in ("limit_rate", "proxy_limit_rate"):
        return text != "0"
    if name.startswith("proxy_cookie_"):
        return has_cookie_flags(text)
    return name.endswith(("ssl_ciphers", "ssl_protocols")) or (name, text) == ("ssl_session_tickets", "off")
