"""Decides what each path of an Ingress matches: an exact path, a prefix or a regular expression; pure."""

from collections.abc import Iterable
from urllib.parse import quote

from control_plane.api.meta import Object, namespace_of
from control_plane.lib.gateway import closed_paths, ingress_backends, limits, match_cost
from control_plane.lib.gateway.model import FORBIDDEN, Fault, Route, Site
from control_plane.lib.gateway.nginx import directives, options, paths

_PRINTABLE = "".join(chr(code) for code in range(0x21, 0x7F))


def needs_regex(opts: options.Options, path: Object) -> bool:
    return opts.use_regex or opts.rewrite not in ("", path.get("path") or "/")


class PathReader:
    """Turns paths into routes, and adds the reasons for those that are not served to ``problems``."""

    def __init__(self, backends: ingress_backends.Backends, problems: list[Fault]) -> None:
        self.regex_hosts: set[tuple[str, str]] = set()
        """The namespaces and hosts whose ``ImplementationSpecific`` paths are regular expressions."""
        self._backend_builder = backends
        self._output = backends.output
        self._problems = problems
        self._backtracking_patterns: dict[str, str] = {}
        self._newest_regex_ingresses: dict[str, Object] = {}

    def route_for_path(
        self,
        ingress: Object,
        path: Object,
        location: directives.Location,
        *,
        is_rejected: bool,
        is_nginx: bool,
    ) -> Route | None:
        """Return what a path matches. The route has a backend only if it fails closed."""
        text, opts = quote(location.path, safe=_PRINTABLE), location.options
        # The path may also be written as a pattern, on a line with a host and a backend.
        is_too_long = (
            len(text) > limits.PATH_BYTES or len(paths.literal_pattern(text)) > limits.MAP_LINE_BYTES - 1024
        )
        is_invalid = is_too_long or not text.startswith("/")
        if is_invalid:
            rule = f"start with / and have at most {limits.PATH_BYTES} bytes when percent-encoded"
            self._add_problem(ingress, "InvalidPath", f"path {text[:60]} is not served: it must {rule}")
        is_impl_specific = path.get("pathType") == "ImplementationSpecific"
        is_denied = self._backend_builder.is_denied(ingress, location.host)
        is_guarded = is_denied or opts.restricts_path_access
        is_regex = needs_regex(opts, path) or (
            is_impl_specific and (namespace_of(ingress), location.host) in self.regex_hosts
        )
        if is_invalid and not is_guarded:
            return None
        if is_invalid or is_rejected:
            self._output.add_backend(FORBIDDEN)
            return closed_paths.forbidden_route(text, str(path.get("pathType")), is_regex=is_regex)
        if is_regex:
            return self._regex_route(ingress, location, text, is_guarded=is_guarded)
        if path.get("pathType") == "Exact":
            return Route(text, False, "")
        if is_denied and is_impl_specific:
            # Other controllers read this as a regular expression or a glob.
            text = closed_paths.literal_path_prefix(text)
        is_string_prefix = is_impl_specific and (is_nginx or bool(opts.access))
        return Route(text if is_string_prefix else text.rstrip("/") + "/", True, "")

    def _regex_route(
        self, ingress: Object, location: directives.Location, text: str, *, is_guarded: bool
    ) -> Route | None:
        try:
            pattern = paths.validate_pattern(location.path)
            if is_guarded and paths.can_exceed_step_limit(pattern):
                # `paths.regex_map_lines` also combines these patterns into one.
                combined_pattern = f"{self._backtracking_patterns.get(location.host, '')}|{location.path}"
                paths.validate_pattern(combined_pattern)
                self._backtracking_patterns[location.host] = combined_pattern
        except ValueError as error:
            if not is_guarded:
                self._add_problem(ingress, "InvalidPath", f"path {text[:60]} is not served: {error}")
                return None
            prefix = paths.literal_prefix_pattern(text)
            self._add_problem(ingress, "InvalidPath", f"requests below {prefix[:60]} get 403: {error}")
            return Route(text, True, self._output.add_backend(FORBIDDEN), prefix)
        self._newest_regex_ingresses[location.host] = ingress
        return Route(text, True, "", pattern)

    def report_short_paths(self, sites: Iterable[Site]) -> None:
        guarded = {name for name, backend in self._output.backends.items() if backend.is_guarded}
        for site in sites:
            ingress = self._newest_regex_ingresses.get(site.host)
            if ingress and (length := paths.max_path_length(site, guarded)) < match_cost.USUAL_LENGTH:
                message = (
                    f"paths of more than {length} bytes get 414 on host {site.host}, because its regular "
                    "expressions are expensive to match; use fewer, or fewer repetitions in each"
                )
                self._add_problem(ingress, "ExpensivePatterns", message)

    def _add_problem(self, ingress: Object, reason: str, message: str) -> None:
        self._problems.append(Fault(ingress, reason, message))
