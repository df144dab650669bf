"""Validation of probes and lifecycle handlers.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateProbe, validateHandler,
validateLifecycle).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_REAL_TIME: Final = (
    "SIGRTMIN",
    *(f"SIGRTMIN+{number}" for number in range(1, 16)),
    *(f"SIGRTMAX-{number}" for number in range(14, 0, -1)),
    "SIGRTMAX",
)
_LINUX_SIGNALS: Final = tuple(sorted((
    "SIGABRT", "SIGALRM", "SIGBUS", "SIGCHLD", "SIGCLD", "SIGCONT", "SIGFPE", "SIGHUP", "SIGILL",
    "SIGINT", "SIGIO", "SIGIOT", "SIGKILL", "SIGPIPE", "SIGPOLL", "SIGPROF", "SIGPWR", "SIGQUIT",
    "SIGSEGV", "SIGSTKFLT", "SIGSTOP", "SIGSYS", "SIGTERM", "SIGTRAP", "SIGTSTP", "SIGTTIN", "SIGTTOU",
    "SIGURG", "SIGUSR1", "SIGUSR2", "SIGVTALRM", "SIGWINCH", "SIGXCPU", "SIGXFSZ",
    *_REAL_TIME,
)))  # fmt: skip
_WINDOWS_SIGNALS: Final = ("SIGKILL", "SIGTERM")
_HANDLERS: Final = ("exec", "httpGet", "tcpSocket", "grpc", "sleep")


def validate_handler(handler: Object, grace: int | None, path: str, found: Found) -> None:
    """Validates a probe or hook action. ``grace`` is the pod's termination grace period."""
    kinds = [name for name in _HANDLERS if handler.get(name) is not None]
    if not kinds:
        found.append(errors.field_required(path, "must specify a handler type"))
        return
    _action(kinds[0], handler[kinds[0]], grace, f"{path}.{kinds[0]}", found)
    for name in kinds[1:]:
        found.append(errors.field_forbidden(f"{path}.{name}", "may not specify more than 1 handler type"))


def _action(name: str, action: Object, grace: int | None, path: str, found: Found) -> None:
    if name == "exec":
        if not action.get("command"):
            found.append(errors.field_required(f"{path}.command"))
    elif name == "httpGet":
        _http_get(action, path, found)
    elif name == "tcpSocket":
        common.port_number_or_name(action.get("port") or 0, f"{path}.port", found)
    elif name == "grpc":
        common.port_number_or_name(action.get("port") or 0, f"{path}.port", found)
        common.optional_one_of(action.get("mode"), ("Plaintext", "TLS"), f"{path}.mode", found)
    elif grace is not None and not 0 <= (action.get("seconds") or 0) <= grace:
        text = f"must be non-negative and less than terminationGracePeriodSeconds ({grace})"
        found.append(errors.field_invalid(path, action.get("seconds") or 0, text))


def _http_get(action: Object, path: str, found: Found) -> None:
    if not action.get("path"):
        found.append(errors.field_required(f"{path}.path"))
    port = action.get("port")
    if not (isinstance(port, int) and 0 < port < 65536):
        common.port_number_or_name(0 if port is None else port, f"{path}.port", found)
    scheme = action.get("scheme") or ""
    if scheme not in ("HTTP", "HTTPS"):
        found.append(errors.field_not_supported(f"{path}.scheme", scheme, ("HTTP", "HTTPS")))
    for header in action.get("httpHeaders") or ():
        for message in validation_names.is_http_header_name(header.get("name") or ""):
            found.append(errors.field_invalid(f"{path}.httpHeaders", header.get("name") or "", message))


_PROBE_NUMBERS: Final = (
    "initialDelaySeconds",
    "timeoutSeconds",
    "periodSeconds",
    "successThreshold",
    "failureThreshold",
)


def _probe(probe: Object, name: str, grace: int | None, path: str, found: Found) -> None:
    validate_handler(probe, grace, path, found)
    common.not_negative_fields(probe, _PROBE_NUMBERS, path, found)
    own = probe.get("terminationGracePeriodSeconds")
    where = f"{path}.terminationGracePeriodSeconds"
    if own is not None and own <= 0:
        found.append(errors.field_invalid(where, own, "must be greater than 0"))
    if name == "readinessProbe":
        if own is not None:
            found.append(errors.field_invalid(where, own, "must not be set for readinessProbes"))
    elif (probe.get("successThreshold") or 0) != 1:
        text = "must be 1"
        found.append(
            errors.field_invalid(f"{path}.successThreshold", probe.get("successThreshold") or 0, text)
        )


def validate_lifecycle_and_probes(
    container: Object, grace: int | None, system: str | None, path: str, found: Found
) -> None:
    """Validates a container's hooks and probes. ``system`` is the pod's OS, if set."""
    lifecycle = container.get("lifecycle")
    if lifecycle:
        for name in ("postStart", "preStop"):
            if lifecycle.get(name) is not None:
                validate_handler(lifecycle[name], grace, f"{path}.lifecycle.{name}", found)
        signal = lifecycle.get("stopSignal")
        if signal is not None:
            _stop_signal(signal, system, f"{path}.lifecycle.stopSignal", found)
    for name in ("livenessProbe", "readinessProbe", "startupProbe"):
        probe = container.get(name)
        if probe is not None:
            _probe(probe, name, grace, f"{path}.{name}", found)


def _stop_signal(signal: str, system: str | None, path: str, found: Found) -> None:
    if system is None:
        text = "may not be set for containers with empty `spec.os.name`"
        found.append(errors.field_forbidden(path, text))
    elif system == "windows":
        common.optional_one_of(signal, _WINDOWS_SIGNALS, path, found)
    elif system == "linux":
        common.optional_one_of(signal, _LINUX_SIGNALS, path, found)
