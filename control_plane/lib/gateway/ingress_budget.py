"""Estimates what Ingresses add to HAProxy's configuration, before it is built; pure."""

import contextlib
from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from control_plane.api import memo
from control_plane.api.meta import Object, ObjectKey, annotations_of, key_of, namespace_of
from control_plane.lib.gateway import budget, closed_paths
from control_plane.lib.gateway.model import ANY, Backend
from control_plane.lib.gateway.nginx import directives, options
from control_plane.lib.gateway.nginx.options import Options
from control_plane.lib.gateway.nginx.output import Output

#: The frontends' rules for a canary or a default backend, without the values that they compare.
_FRONTEND_RULES_BYTES = 4096


class Admission(NamedTuple):
    """The Ingresses that exceed a budget, each with the reason.

    In ``closed_namespaces``, not even the paths that must return 403 fit, so none of its Ingresses is served.
    """

    refusals: dict[ObjectKey, str]
    closed_namespaces: set[str]


class _Annotations(NamedTuple):
    """What annotations add to each backend of the Ingress, to each backend of its hosts, and only once."""

    options: Options
    backend_bytes: int = 0
    host_bytes: int = 0
    file_bytes: int = 0


def admit(
    ingresses: Sequence[Object],
    secrets: Mapping[ObjectKey, Object],
    rejected: set[ObjectKey],
    percent: int = 100,
) -> Admission:
    """Applies the budget to Ingresses, the oldest first. ``rejected`` exceed a limit of their own."""
    estimator = _Estimator([item for item in ingresses if key_of(item) not in rejected], secrets)
    refusals = budget.over_budget(estimator.demands(), budget.output_budget(percent))
    closed_demands = [
        budget.Demand(key_of(item), namespace_of(item), estimator.routes_size(item, protection.chosen))
        for item in ingresses
        if (key_of(item) in refusals or key_of(item) in rejected)
        and (protection := closed_paths.protection_of(item)).restricts_paths
    ]
    unclosed = budget.over_budget(closed_demands, budget.output_budget(percent))
    return Admission(refusals, {key.namespace for key in unclosed})


class _Estimator:
    def __init__(self, ingresses: Sequence[Object], secrets: Mapping[ObjectKey, Object]) -> None:
        self._secrets = secrets
        self._ingresses = [(item, _annotations_of(item)) for item in ingresses]
        self._host_bytes: dict[tuple[str, str], int] = defaultdict(int)
        self._regex_hosts: set[tuple[str, str]] = set()
        self._canary_bytes: dict[tuple[str, str, str], int] = {}
        for ingress, sizes in self._ingresses:
            namespace, opts = namespace_of(ingress), sizes.options
            canary_bytes = _FRONTEND_RULES_BYTES + 4 * len(msgspec.json.encode(opts.canary))
            for host, path in _paths(ingress):
                if opts.canary:
                    self._canary_bytes[namespace, host, path.get("path") or "/"] = canary_bytes
                    continue
                scope = namespace, host
                self._host_bytes[scope] = max(self._host_bytes[scope], sizes.host_bytes)
                if opts.use_regex or opts.rewrite or opts.host_snippet.changes_route:
                    self._regex_hosts.add(scope)

    def demands(self) -> list[budget.Demand[ObjectKey]]:
        return [self._demand(ingress, sizes) for ingress, sizes in self._ingresses]

    def routes_size(self, ingress: Object, opts: options.Options) -> int:
        """The size of the map entries. Each path is listed as it is and in its normal form."""
        namespace = namespace_of(ingress)
        size = len(opts.aliases) * 8 * budget.LINE_BYTES
        for host, path in _paths(ingress):
            text = str(path.get("path") or "/")
            is_regex = opts.use_regex or opts.rewrite or (namespace, host) in self._regex_hosts
            is_plain = text.isascii() and text.replace("/", "").replace("-", "").isalnum()
            size += 2 * (len(host) + len(text) * (1 if is_plain else 4) + 2 * budget.LINE_BYTES)
            size += budget.PATTERN_BYTES + 8 * len(text) if is_regex or "%" in text else 0
        return size

    def _demand(self, ingress: Object, sizes: _Annotations) -> budget.Demand[ObjectKey]:
        namespace, opts = namespace_of(ingress), sizes.options
        size, shared = self.routes_size(ingress, opts), dict[Hashable, int]()
        for entry in (ingress.get("spec") or {}).get("tls") or ():
            hosts = entry.get("hosts") or ingress["spec"].get("rules") or ()
            size += 8 * budget.LINE_BYTES * len(hosts)
            secret = ObjectKey(namespace, entry.get("secretName") or "")
            shared[secret] = budget.certificate_size(self._secrets.get(secret))
        if opts.canary:
            return budget.Demand(key_of(ingress), namespace, size, shared)
        if opts.client_tls:  # HAProxy loads the CA for each host.
            ca_bytes = budget.certificate_size(
                self._secrets.get(options.secret_key(opts.client_tls.secret, namespace))
            )
            size += ca_bytes * (len(ingress["spec"].get("rules") or ()) + len(opts.aliases))
        if opts.backend_tls:  # HAProxy loads the certificates for each backend.
            secret = ObjectKey(namespace, opts.backend_tls.secret)
            size += budget.certificate_size(self._secrets.get(secret)) * len(_paths(ingress))
        shared[namespace, _nginx_items(ingress)] = sizes.file_bytes
        variants: dict[Hashable, int] = {}
        captures = opts.path_captures
        for host, path in _paths(ingress):
            service, text = repr(path.get("backend")), path.get("path") or "/"
            rules_bytes = sizes.backend_bytes + self._host_bytes[namespace, host]
            canary_bytes = self._canary_bytes.get((namespace, host, text), 0)
            if not (rules_bytes or canary_bytes):
                shared[namespace, service] = budget.BACKEND_BYTES
                continue
            for group in captures:
                shared[namespace, text, group] = budget.FILE_BYTES + 4 * len(text)
            backend_bytes = budget.BACKEND_BYTES + rules_bytes
            if opts.default_backend:
                backend_bytes = 3 * backend_bytes + _FRONTEND_RULES_BYTES
            if canary_bytes:
                backend_bytes = 2 * backend_bytes + canary_bytes
            variant = host, service, text if canary_bytes else directives.path_variant(opts, text)
            variants[variant] = backend_bytes
        return budget.Demand(key_of(ingress), namespace, size + sum(variants.values()), shared)


def _paths(ingress: Object) -> list[tuple[str, Object]]:
    """Returns the hosts and paths, with one more for each host that has a default backend or no path."""
    spec = ingress.get("spec") or {}
    default = {"backend": spec.get("defaultBackend")}
    paths = []
    rules: Sequence[Object] = spec.get("rules") or ({},)
    for rule in rules:
        host, listed = str(rule.get("host") or ANY), (rule.get("http") or {}).get("paths") or ()
        paths += [(host, path) for path in listed]
        paths += [(host, default)] if default["backend"] or not listed else []
    return paths


def _nginx_items(ingress: Object) -> tuple[tuple[str, str], ...]:
    return tuple(
        sorted(item for item in annotations_of(ingress).items() if item[0].startswith(options.PREFIX))
    )


def _annotations_of(ingress: Object) -> _Annotations:
    items = _nginx_items(ingress)
    return _measure(items, namespace_of(ingress)) if items else _Annotations(options.DEFAULTS)


@memo.bounded_cache(8192)
def _measure(annotations: tuple[tuple[str, str], ...], namespace: str) -> _Annotations:
    """Builds the rules of one backend as a sample of all."""
    output = Output()
    output.password_hashes = defaultdict(dict)

    def rules_size(opts: options.Options, host_options: directives.HostOptions) -> int:
        location = directives.Location(f"{namespace}/a", opts, "a.invalid", "/", "/", host_options)
        return budget.lines_size(directives.backend_for_location(Backend(""), location, output).lines)

    # The planner meets the same error, and reports it for this Ingress alone.
    with contextlib.suppress(Exception):
        opts = options.parse(dict(annotations), namespace)[0]
        # Never zero, because any annotation gives the Ingress backends of its own.
        own_bytes = 1 + rules_size(opts, directives.NO_HOST_OPTIONS) + 4 * len(opts.app_root)
        own_bytes += sum(budget.BACKEND_BYTES + budget.lines_size(b.lines) for b in output.backends.values())
        own_bytes += budget.BACKEND_BYTES if opts.www_redirect else 0
        host_bytes = rules_size(options.DEFAULTS, directives.HostOptions(opts.host_snippet, opts.client_tls))
        file_bytes = sum(budget.FILE_BYTES + budget.lines_size(lines) for lines in output.files.values())
        # A pattern's step limit, and so its file, can differ from backend to backend.
        patterns = [line for lines in output.files.values() for line in lines if line.startswith("(")]
        pattern_bytes = sum(budget.PATTERN_BYTES + 4 * len(line) for line in patterns)
        if host_bytes:
            return _Annotations(opts, own_bytes, host_bytes + pattern_bytes, file_bytes)
        return _Annotations(opts, own_bytes + pattern_bytes, 0, file_bytes)
    return _Annotations(options.DEFAULTS)
