"""The shared flags for secure serving, delegated auth, leader election, clients and metrics.

Source: k8s.io/apiserver/pkg/server/options (serving.go, authentication.go, authorization.go),
k8s.io/component-base (config/options/leaderelectionconfig.go, metrics/options.go, compatibility/registry.go).
"""

from typing import Final

from control_plane.component_base import zpages
from control_plane.component_base.flags import Flag, mark_no_effect, restrict_to_default, with_help_heading

TLS_VERSIONS: Final = ("VersionTLS12", "VersionTLS13")

FLOW_CONTROL_REASON: Final = "the API server's flow control limits this client's rate"
HTTP1_ONLY_REASON: Final = "only HTTP/1.1 is served"
_NO_CA_LOOKUP_REASON: Final = "only the CAs in the flags are used"
_NOT_EMULATED: Final = "version emulation is not supported"

CURVES: Final = restrict_to_default(
    "OpenSSL's default curves are used", Flag("tls-curve-preferences", "strings")
)
CLIENT: Final = (
    *mark_no_effect(
        FLOW_CONTROL_REASON, Flag("kube-api-qps", "float", 50.0), Flag("kube-api-burst", "int", 100)
    ),
    *mark_no_effect(
        "this client always uses JSON", Flag("kube-api-content-type", "string", "application/json")
    ),
)
MIN_TLS: Final = Flag(
    "tls-min-version",
    "string",
    "VersionTLS12",
    "minimum TLS version",
    only=("", *TLS_VERSIONS),
    why="1.2 or 1.3",
)

METRICS: Final = with_help_heading(
    "Metrics",
    Flag("disabled-metrics", "strings", (), "metrics to disable"),
    Flag(
        "allow-metric-labels",
        "pairs",
        (),
        "metric,label=v1,v2: other values of the label are reported as unexpected",
    ),
    Flag("allow-metric-labels-manifest", help="file with the allowed label values as a mapping"),
    *mark_no_effect("no metrics are hidden", Flag("show-hidden-metrics-for-version")),
)

GATES: Final = (
    Flag("feature-gates", "map", {}, "gate=true|false"),
    Flag("emulated-version", "strings", (), "only this release's version is supported"),
    *mark_no_effect(
        _NOT_EMULATED,
        Flag("min-compatibility-version", "strings"),
        Flag("emulation-forward-compatible", "bool"),
    ),
)


def secure_port_flags(port: int) -> tuple[Flag, ...]:
    """Returns the flags for a port that serves health checks and metrics."""
    serving_flags = with_help_heading(
        "Secure serving",
        Flag("bind-address", "string", "0.0.0.0", "address of the secure port"),
        Flag("secure-port", "int", port, "port for health checks and metrics; 0 disables it"),
        Flag("permit-port-sharing", "bool", False, "let several processes listen on the port (SO_REUSEPORT)"),
        Flag("cert-dir", help="directory for a self-signed certificate; if empty, it is not saved"),
        Flag("tls-cert-file", help="serving certificate (self-signed when empty)"),
        Flag("tls-private-key-file", help="key of the serving certificate"),
        MIN_TLS,
        Flag("tls-cipher-suites", "strings", (), "cipher suites for TLS 1.2, by their IANA names"),
        *CURVES,
        *mark_no_effect(
            "the port serves one certificate, --tls-cert-file", Flag("tls-sni-cert-key", "pairs")
        ),
        *mark_no_effect(
            HTTP1_ONLY_REASON,
            Flag("http2-max-streams-per-connection", "int"),
            Flag("disable-http2-serving", "bool"),
        ),
        *mark_no_effect(
            "the address is always bound with SO_REUSEADDR", Flag("permit-address-sharing", "bool")
        ),
    )
    authentication_flags = with_help_heading(
        "Authentication",
        Flag("client-ca-file", help="CA of client certificates for the secure port"),
        Flag("authentication-kubeconfig", help="kubeconfig for TokenReviews"),
        Flag(
            "authentication-token-webhook-cache-ttl",
            "duration",
            10.0,
            "how long to cache TokenReview responses",
        ),
        *mark_no_effect(
            _NO_CA_LOOKUP_REASON,
            Flag("authentication-skip-lookup", "bool", True),
            Flag("authentication-tolerate-lookup-failure", "bool", True),
        ),
        Flag("requestheader-client-ca-file", help="CA of front proxies"),
        Flag(
            "requestheader-allowed-names",
            "strings",
            (),
            "allowed common names of front proxies; if empty, any name is allowed",
        ),
        Flag("requestheader-username-headers", "strings", ("x-remote-user",), "headers with the user name"),
        Flag("requestheader-uid-headers", "strings", ("x-remote-uid",), "headers with the user's UID"),
        Flag("requestheader-group-headers", "strings", ("x-remote-group",), "headers with groups"),
        Flag(
            "requestheader-extra-headers-prefix",
            "strings",
            ("x-remote-extra-",),
            "prefixes of headers with the user's extra attributes",
        ),
    )
    authorization_flags = with_help_heading(
        "Authorization",
        Flag("authorization-kubeconfig", help="kubeconfig for SubjectAccessReviews"),
        Flag(
            "authorization-webhook-cache-authorized-ttl",
            "duration",
            10.0,
            "how long to cache authorized responses",
        ),
        Flag(
            "authorization-webhook-cache-unauthorized-ttl",
            "duration",
            10.0,
            "how long to cache unauthorized responses",
        ),
        Flag(
            "authorization-always-allow-paths",
            "strings",
            zpages.HEALTH_PATHS,
            "paths that need no authorization; a trailing * matches any suffix",
        ),
    )
    return (*serving_flags, *authentication_flags, *authorization_flags)


def leader_election_flags(lease: str) -> tuple[Flag, ...]:
    return with_help_heading(
        "Leader election",
        Flag("leader-elect", "bool", True, "run only while holding the lease"),
        Flag("leader-elect-lease-duration", "duration", 15.0, "how long a lease is valid"),
        Flag("leader-elect-renew-deadline", "duration", 10.0, "how long the leader tries to renew the lease"),
        Flag("leader-elect-retry-period", "duration", 2.0, "time between attempts"),
        Flag("leader-elect-resource-name", "string", lease, "name of the lease"),
        Flag("leader-elect-resource-namespace", "string", "kube-system", "namespace of the lease"),
        Flag(
            "leader-elect-resource-lock",
            "string",
            "leases",
            "type of the lock resource",
            only=("leases",),
            why="other lock types are not supported",
        ),
    )


PROFILING: Final = (
    Flag("profiling", "bool", False, "serve /debug/pprof/ and /debug/flags/v"),
    *mark_no_effect(
        "a single thread does the work, so there is no contention", Flag("contention-profiling", "bool")
    ),
)


def leader_elected_component_flags(port: int, lease: str) -> tuple[Flag, ...]:
    """Flags that the scheduler and all controller managers have."""
    return (
        *with_help_heading("Debugging", *PROFILING),
        *with_help_heading(
            "Generic",
            Flag("kubeconfig", help="path to the kubeconfig for the API server"),
            Flag("master", help="address of the API server, overrides the kubeconfig's"),
            *CLIENT,
            *GATES,
        ),
        *leader_election_flags(lease),
        *secure_port_flags(port),
        *METRICS,
    )
