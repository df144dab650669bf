"""The command line of kube-apiserver.

Source: kubernetes/cmd/kube-apiserver/app/options, pkg/controlplane/apiserver/options;
k8s.io/apiserver/pkg/server/options.
"""

from typing import Final

from control_plane.component_base.feature_gates import SWITCHABLE, Gates
from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import (
    Flag,
    FlagSet,
    mark_no_effect,
    restrict_to_default,
    with_help_heading,
)

COMMAND: Final = "kube-apiserver"
_NO_PEER_PROXY_REASON: Final = "all API servers of a cluster serve the same resources"

#: Features that upstream enables by default and our API server lacks.
_UNSUPPORTED_FEATURES: Final = frozenset(
    (
        "ConcurrentWatchObjectDecode",
        "UnknownVersionInteroperabilityProxy",
    )
)


def _audit_backend_flags(
    name: str, mode: str, batch: int, max_wait: float, throttle: bool, qps: float, burst: int
) -> tuple[Flag, ...]:
    prefix = f"audit-{name}"
    return (
        Flag(f"{prefix}-mode", "string", mode, "batch, blocking or blocking-strict"),
        Flag(f"{prefix}-batch-buffer-size", "int", 10000, "number of events to buffer before batching"),
        Flag(f"{prefix}-batch-max-size", "int", batch, "maximum number of events in a batch"),
        Flag(f"{prefix}-batch-max-wait", "duration", max_wait, "how long to wait for a batch to fill"),
        Flag(f"{prefix}-batch-throttle-enable", "bool", throttle, "limit the rate of batches"),
        Flag(f"{prefix}-batch-throttle-qps", "float", qps, "maximum average number of batches per second"),
        Flag(f"{prefix}-batch-throttle-burst", "int", burst, "maximum burst of batches"),
        Flag(f"{prefix}-truncate-enabled", "bool", False, "truncate events and batches that are too large"),
        Flag(f"{prefix}-truncate-max-batch-size", "int", 10485760, "maximum size of a batch in bytes"),
        Flag(f"{prefix}-truncate-max-event-size", "int", 102400, "maximum size of an event in bytes"),
        Flag(f"{prefix}-version", "string", "audit.k8s.io/v1", "API version of the audit events"),
    )


_AUDITING: Final = with_help_heading(
    "Auditing",
    Flag("audit-policy-file", help="path to the audit policy (audit.k8s.io/v1 Policy)"),
    Flag("audit-log-path", help="file that events are written to; - means standard output"),
    Flag("audit-log-format", "string", "json", "json or legacy (one line of text for each event)"),
    Flag("audit-log-maxage", "int", 366, "days to keep old log files; 0 keeps them forever"),
    Flag("audit-log-maxbackup", "int", 100, "number of old log files to keep; 0 keeps all"),
    Flag("audit-log-maxsize", "int", 100, "size in megabytes at which a log file is rotated; 0 means never"),
    Flag("audit-log-compress", "bool", False, "compress rotated log files with gzip"),
    *_audit_backend_flags("log", "blocking", 1, 0.0, False, 0.0, 0),
    Flag("audit-webhook-config-file", help="kubeconfig of the audit webhook"),
    Flag(
        "audit-webhook-initial-backoff",
        "duration",
        10.0,
        "time to wait before retrying a failed call for the first time",
    ),
    *restrict_to_default(
        "use --audit-webhook-initial-backoff instead",
        Flag("audit-webhook-batch-initial-backoff", "duration", 10.0),
    ),
    *_audit_backend_flags("webhook", "batch", 400, 30.0, True, 10.0, 15),
)

_GENERIC: Final = with_help_heading(
    "Generic",
    Flag("advertise-address", help="address on which to advertise the API server to the cluster"),
    Flag("external-hostname", help="external host name of this server, for OpenID discovery"),
    Flag("cors-allowed-origins", "strings", (), "regular expressions of the allowed CORS origins"),
    Flag("goaway-chance", "float", 0.0, "probability (at most 0.02) that a response closes its connection"),
    Flag("livez-grace-period", "duration", 0.0, "how long /livez checks may fail after startup"),
    Flag(
        "max-requests-inflight",
        "int",
        400,
        "maximum number of concurrent non-mutating requests; 0 means no limit",
    ),
    Flag(
        "max-mutating-requests-inflight",
        "int",
        200,
        "maximum number of concurrent mutating requests; 0 means no limit",
    ),
    Flag(
        "enable-priority-and-fairness",
        "bool",
        True,
        "enable API Priority and Fairness; if false, only the in-flight limits apply",
    ),
    Flag("request-timeout", "duration", 60.0, "timeout for requests that are not long-running"),
    Flag("min-request-timeout", "int", 1800, "minimum duration of a watch in seconds"),
    Flag("shutdown-delay-duration", "duration", 0.0, "how long to keep serving after the termination signal"),
    Flag(
        "shutdown-send-retry-after",
        "bool",
        False,
        "respond to new requests with 429 while in-flight requests drain",
    ),
    Flag(
        "shutdown-watch-termination-grace-period",
        "duration",
        0.0,
        "period over which watches are closed at shutdown; 0 closes them immediately",
    ),
    Flag("strict-transport-security-directives", "strings", (), "directives of the HSTS header"),
    Flag(
        "feature-gates",
        "map",
        {},
        "gate=true|false; gates can only be set to the values that they already have",
    ),
    Flag("emulated-version", "strings", (), "only this release's version is supported"),
    *mark_no_effect(
        "version emulation is not supported",
        Flag("emulation-forward-compatible", "bool"),
        Flag("runtime-config-emulation-forward-compatible", "bool"),
        Flag("min-compatibility-version", "strings"),
    ),
    *restrict_to_default(
        _NO_PEER_PROXY_REASON, Flag("peer-advertise-ip"), Flag("peer-advertise-port"), Flag("peer-ca-file")
    ),
    *restrict_to_default(
        "use --enable-admission-plugins and --disable-admission-plugins instead",
        Flag("admission-control", "strings"),
    ),
    *mark_no_effect("the caches hold all objects", Flag("target-ram-mb", "int")),
)

_ETCD: Final = with_help_heading(
    "Etcd",
    Flag("etcd-servers", "strings", (), "list of etcd servers to connect with (scheme://ip:port)"),
    Flag("etcd-cafile", help="certificate authority file that etcd's certificates are checked against"),
    Flag("etcd-certfile", help="client certificate for etcd"),
    Flag("etcd-keyfile", help="key of the client certificate for etcd"),
    Flag("etcd-compaction-interval", "duration", 300.0, "interval of compaction requests; 0 disables them"),
    Flag(
        "etcd-db-metric-poll-interval",
        "duration",
        30.0,
        "how often to poll the database size; 0 disables polling",
    ),
    Flag("etcd-healthcheck-timeout", "duration", 2.0, "timeout for the etcd check in /healthz and /livez"),
    Flag("etcd-readycheck-timeout", "duration", 2.0, "timeout for the etcd check in /readyz"),
    Flag("lease-reuse-duration-seconds", "int", 60, "how long an etcd lease is reused for expiring keys"),
    Flag(
        "storage-media-type",
        "string",
        "application/json",
        "storage format of built-in kinds: JSON or protobuf",
    ),
    Flag("encryption-provider-config", help="path to the EncryptionConfiguration for encryption at rest"),
    Flag(
        "encryption-provider-config-automatic-reload",
        "bool",
        False,
        "reload the EncryptionConfiguration when it changes",
    ),
    *mark_no_effect(
        "the cache holds all objects",
        Flag("default-watch-cache-size", "int", 100),
        Flag("watch-cache-sizes", "strings"),
    ),
    *mark_no_effect(
        "deleting a collection does not use worker threads", Flag("delete-collection-workers", "int", 1)
    ),
    *mark_no_effect(
        "objects are counted when metrics are read", Flag("etcd-count-metric-poll-period", "duration", 60.0)
    ),
    *mark_no_effect(
        "no request is served until the datastore is loaded",
        Flag("storage-initialization-timeout", "duration", 60.0),
    ),
    *restrict_to_default("there is no other storage backend", Flag("storage-backend", "string", "etcd3")),
    *restrict_to_default("the key layout is fixed", Flag("etcd-prefix", "string", "/registry")),
    *restrict_to_default("every read is served from the cache", Flag("watch-cache", "bool", True)),
    *restrict_to_default(
        "garbage collection by the controller manager is always supported",
        Flag("enable-garbage-collector", "bool", True),
    ),
    *restrict_to_default(
        "all objects are stored in one etcd cluster, because they share one watch",
        Flag("etcd-servers-overrides", "strings"),
    ),
)

_SECURE_SERVING: Final = with_help_heading(
    "Secure serving",
    Flag("bind-address", "string", "0.0.0.0", "address to listen on"),
    Flag("secure-port", "int", 6443, "port to serve HTTPS on"),
    Flag("permit-port-sharing", "bool", False, "let several processes listen on the port (SO_REUSEPORT)"),
    Flag(
        "cert-dir",
        "string",
        "/var/run/kubernetes",
        "directory for a self-signed certificate, if one is needed",
    ),
    Flag("tls-cert-file", help="file with the serving certificate and its chain (self-signed when empty)"),
    Flag("tls-private-key-file", help="file with the serving certificate's key"),
    Flag(
        "tls-sni-cert-key",
        "pairs",
        (),
        "certificate,key[:names]: a key pair for clients that request these names through SNI",
    ),
    common.MIN_TLS,
    Flag("tls-cipher-suites", "strings", (), "cipher suites for TLS 1.2, by their IANA names"),
    Flag("disable-http2-serving", "bool", False, "serve HTTP/1.1 only"),
    Flag(
        "http2-max-streams-per-connection",
        "int",
        0,
        "maximum number of concurrent requests on a connection; 0 means 100",
    ),
    *common.CURVES,
    *mark_no_effect("the address is always bound with SO_REUSEADDR", Flag("permit-address-sharing", "bool")),
)

_FEATURES: Final = with_help_heading(
    "Features",
    Flag("profiling", "bool", True, "serve /debug/pprof/ and /debug/flags/v"),
    *mark_no_effect(
        "a single thread runs the requests, so there is no contention", Flag("contention-profiling", "bool")
    ),
    *restrict_to_default(
        "profiles are only served under /debug/pprof/, to authorized users", Flag("debug-socket-path")
    ),
)

_AUTHENTICATION: Final = with_help_heading(
    "Authentication",
    Flag("anonymous-auth", "bool", True, "serve requests without credentials as system:anonymous"),
    Flag("api-audiences", "strings", (), "accepted token audiences (default: the issuers)"),
    Flag(
        "authentication-config",
        help="path to an AuthenticationConfiguration (JWT issuers, anonymous access); reloaded on change",
    ),
    Flag("authentication-token-webhook-config-file", help="kubeconfig of the token authentication webhook"),
    Flag(
        "authentication-token-webhook-version",
        "string",
        "v1beta1",
        "API version of the TokenReviews that are sent to the webhook",
    ),
    Flag(
        "authentication-token-webhook-cache-ttl",
        "duration",
        120.0,
        "how long to cache the webhook's responses",
    ),
    Flag("client-ca-file", help="CAs of client certificates"),
    Flag("enable-bootstrap-token-auth", "bool", False, "accept the bootstrap tokens in kube-system"),
    Flag("oidc-issuer-url", help="https URL of the OpenID issuer"),
    Flag("oidc-client-id", help="client ID that tokens must be issued for"),
    Flag("oidc-ca-file", help="CA of the issuer's certificate (default: the system's CAs)"),
    Flag("oidc-username-claim", "string", "sub", "claim to use as the user name"),
    Flag(
        "oidc-username-prefix",
        help="prefix for user names; - disables it (default: the issuer's URL followed by #)",
    ),
    Flag("oidc-groups-claim", help="claim with the user's groups, a string or a list"),
    Flag("oidc-groups-prefix", help="prefix for group names"),
    Flag("oidc-required-claim", "map", {}, "claims that must be present with the given value"),
    Flag("oidc-signing-algs", "strings", ("RS256",), "accepted signing algorithms"),
    Flag("requestheader-client-ca-file", help="CAs of front proxies' client certificates"),
    Flag(
        "requestheader-allowed-names",
        "strings",
        (),
        "allowed common names of front proxies; if empty, any name is allowed",
    ),
    Flag("requestheader-username-headers", "strings", ("X-Remote-User",), "headers with the user name"),
    Flag("requestheader-uid-headers", "strings", (), "headers with the user's UID"),
    Flag("requestheader-group-headers", "strings", ("X-Remote-Group",), "headers with groups"),
    Flag("requestheader-extra-headers-prefix", "strings", ("X-Remote-Extra-",), "prefixes of extra headers"),
    Flag(
        "service-account-issuer",
        "strings",
        (),
        "issuers of service account tokens; the first is used for new tokens",
    ),
    Flag("service-account-jwks-uri", help="URI of the key set in OpenID discovery"),
    Flag("service-account-key-file", "strings", (), "keys for verifying service account tokens"),
    Flag("service-account-lookup", "bool", True, "check that a token's service account still exists"),
    Flag("service-account-max-token-expiration", "duration", 0.0, "maximum lifetime of issued tokens"),
    Flag("service-account-extend-token-expiration", "bool", True, "extend projected tokens to a year"),
    Flag("token-auth-file", help="static tokens: CSV of token, user name, UID and groups"),
)

_AUTHORIZATION: Final = with_help_heading(
    "Authorization",
    Flag(
        "authorization-mode",
        "strings",
        ("AlwaysAllow",),
        "ordered list of: ABAC, AlwaysAllow, AlwaysDeny, Node, RBAC, Webhook",
    ),
    Flag(
        "authorization-config",
        help="path to an AuthorizationConfiguration with a list of authorizers; reloaded on change",
    ),
    Flag("authorization-policy-file", help="policy file for the ABAC mode, with one JSON object per line"),
    Flag("authorization-webhook-config-file", help="kubeconfig for the Webhook mode"),
    Flag(
        "authorization-webhook-version",
        "string",
        "v1beta1",
        "API version of the SubjectAccessReviews that are sent to the webhook",
    ),
    Flag(
        "authorization-webhook-cache-authorized-ttl",
        "duration",
        300.0,
        "how long to cache authorized responses",
    ),
    Flag(
        "authorization-webhook-cache-unauthorized-ttl",
        "duration",
        30.0,
        "how long to cache unauthorized responses",
    ),
)

_API_ENABLEMENT: Final = with_help_heading(
    "API enablement",
    Flag("runtime-config", "map", {}, "api/all, api/ga, api/beta or group/version[/resource]=true|false"),
)

_EGRESS_SELECTOR: Final = with_help_heading(
    "Egress selector",
    *restrict_to_default("kubelets and webhooks are called directly", Flag("egress-selector-config-file")),
)

_ADMISSION: Final = with_help_heading(
    "Admission",
    Flag(
        "enable-admission-plugins",
        "strings",
        (),
        "admission plugins to enable in addition to the default ones",
    ),
    Flag("disable-admission-plugins", "strings", (), "default admission plugins to disable"),
    Flag("admission-control-config-file", help="path to the AdmissionConfiguration"),
)

_TRACES: Final = with_help_heading(
    "Traces",
    Flag("tracing-config-file", help="path to a TracingConfiguration, for exporting request spans with OTLP"),
)

_MISC: Final = with_help_heading(
    "Misc",
    Flag("allow-privileged", "bool", False, "allow privileged containers"),
    Flag(
        "default-not-ready-toleration-seconds",
        "int",
        300,
        "tolerationSeconds of the default notReady:NoExecute toleration of pods",
    ),
    Flag(
        "default-unreachable-toleration-seconds",
        "int",
        300,
        "tolerationSeconds of the default unreachable:NoExecute toleration of pods",
    ),
    Flag(
        "enable-aggregator-routing",
        "bool",
        False,
        "connect to Services at their endpoints instead of their cluster IPs",
    ),
    Flag(
        "endpoint-reconciler-type",
        "string",
        "lease",
        "endpoint reconciler of the kubernetes Service: lease or none",
    ),
    Flag("event-ttl", "duration", 3600.0, "how long events are kept"),
    Flag(
        "kubelet-certificate-authority",
        help="CA of kubelets' serving certificates; if empty, they are not verified",
    ),
    Flag("kubelet-client-certificate", help="client certificate for kubelets"),
    Flag("kubelet-client-key", help="key of the client certificate for kubelets"),
    Flag(
        "kubelet-preferred-address-types",
        "strings",
        ("Hostname", "InternalDNS", "InternalIP", "ExternalDNS", "ExternalIP"),
        "node address types to use, in order of preference",
    ),
    Flag("kubelet-timeout", "duration", 5.0, "timeout for connecting to a kubelet"),
    Flag("proxy-client-cert-file", help="front proxy's client certificate"),
    Flag("proxy-client-key-file", help="key of the front proxy's client certificate"),
    Flag("service-account-signing-key-file", help="key that signs service-account tokens"),
    Flag(
        "service-cluster-ip-range",
        "strings",
        ("10.0.0.0/24",),
        "Service CIDRs, one for each IP family",
    ),
    Flag("service-node-port-range", "string", "30000-32767", "port range for NodePort Services"),
    Flag(
        "aggregator-reject-forwarding-redirect",
        "bool",
        True,
        "reject redirect responses from aggregated API servers",
    ),
    Flag(
        "aggregator-reject-forwarding-redirects",
        "bool",
        True,
        "same as --aggregator-reject-forwarding-redirect",
    ),
    *mark_no_effect("the lease reconciler counts the servers itself", Flag("apiserver-count", "int", 1)),
    *mark_no_effect(
        "each Node reports its kubelet's port",
        Flag("kubelet-port", "int", 10250),
        Flag("kubelet-read-only-port", "int", 10255),
    ),
    *restrict_to_default(
        "the kubernetes Service is a ClusterIP", Flag("kubernetes-service-node-port", "int")
    ),
    *restrict_to_default("connections are not throttled", Flag("max-connection-bytes-per-sec", "int")),
    *restrict_to_default("log files are not served", Flag("enable-logs-handler", "bool")),
    *restrict_to_default(
        "the kubernetes Service is always in the default namespace",
        Flag("master-service-namespace", "string", "default"),
    ),
    *restrict_to_default(
        "tokens are signed with --service-account-signing-key-file", Flag("service-account-signing-endpoint")
    ),
    *restrict_to_default(
        "coordinated leader election is not supported",
        Flag("coordinated-leadership-lease-duration", "duration", 15.0),
        Flag("coordinated-leadership-renew-deadline", "duration", 10.0),
        Flag("coordinated-leadership-retry-period", "duration", 2.0),
    ),
)

_KUBEFORGE: Final = with_help_heading(
    "KubeForge",
    Flag("faults", help="fault injection for client tests: a file of rules, or {...}; enables /debug/faults"),
    Flag("datastore", help="use the embedded SQLite datastore instead of etcd: sqlite:///absolute/path"),
    Flag("enable-user-token-auth", "bool", False, "accept the tokens of `kubeforge kubeconfig --user`"),
    Flag(
        "workers",
        "int",
        0,
        "number of worker processes; 0 chooses it from the CPUs and memory, and more than one requires etcd",
    ),
)

FLAG_SET: Final = FlagSet(
    COMMAND,
    (
        *_GENERIC,
        *_ETCD,
        *_SECURE_SERVING,
        *_AUDITING,
        *_FEATURES,
        *_AUTHENTICATION,
        *_AUTHORIZATION,
        *_API_ENABLEMENT,
        *_EGRESS_SELECTOR,
        *_ADMISSION,
        *_TRACES,
        *_MISC,
        *_KUBEFORGE,
        *common.METRICS,
    ),
    Gates(switches=SWITCHABLE, lacks=_UNSUPPORTED_FEATURES),
)
