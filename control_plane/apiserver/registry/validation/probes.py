"""Validation of probes and lifecycle handlers.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateProbe, validateHandler,
validateLifecycle).
"""

from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_REAL_TIME_SIGNALS: Final = (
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
    *_REAL_TIME_SIGNALS,
)))  # fmt: skip
_WINDOWS_SIGNALS: Final = ("SIGKILL", "SIGTERM")
_HANDLERS: Final = ("exec", "httpGet", "tcpSocket", "grpc", "sleep")


def validate_handler(handler: Object, grace: int | None, path: str, field_errors: FieldErrors) -> None:
    """Validates a probe or hook action. ``grace`` is the pod's termination grace period."""
    handler_types = [name for name in _HANDLERS if handler.get(name) is not None]
    if not handler_types:
        field_errors.append(errors.field_required(path, "must specify a handler type"))
        return
    _validate_handler_action(
        handler_types[0], handler[handler_types[0]], grace, f"{path}.{handler_types[0]}", field_errors
    )
    for name in handler_types[1:]:
        field_errors.append(
            errors.field_forbidden(f"{path}.{name}", "may not specify more than 1 handler type")
        )


def _validate_handler_action(
    name: str, action: Object, grace: int | None, path: str, field_errors: FieldErrors
) -> None:
    if name == "exec":
        if not action.get("command"):
            field_errors.append(errors.field_required(f"{path}.command"))
    elif name == "httpGet":
        _validate_http_get(action, path, field_errors)
    elif name == "tcpSocket":
        common.validate_port_number_or_name(action.get("port") or 0, f"{path}.port", field_errors)
    elif name == "grpc":
        common.validate_port_number_or_name(action.get("port") or 0, f"{path}.port", field_errors)
        common.validate_optional_enum(action.get("mode"), ("Plaintext", "TLS"), f"{path}.mode", field_errors)
    elif grace is not None and not 0 <= (action.get("seconds") or 0) <= grace:
        text = f"must be non-negative and less than terminationGracePeriodSeconds ({grace})"
        field_errors.append(errors.field_invalid(path, action.get("seconds") or 0, text))


def _validate_http_get(action: Object, path: str, field_errors: FieldErrors) -> None:
    if not action.get("path"):
        field_errors.append(errors.field_required(f"{path}.path"))
    port = action.get("port")
    if not (isinstance(port, int) and 0 < port < 65536):
        common.validate_port_number_or_name(0 if port is None else port, f"{path}.port", field_errors)
    scheme = action.get("scheme") or ""
    if scheme not in ("HTTP", "HTTPS"):
        field_errors.append(errors.field_not_supported(f"{path}.scheme", scheme, ("HTTP", "HTTPS")))
    for header in action.get("httpHeaders") or ():
        for message in validation_names.is_http_header_name(header.get("name") or ""):
            field_errors.append(
                errors.field_invalid(f"{path}.httpHeaders", header.get("name") or "", message)
            )


_PROBE_NUMBERS: Final = (
    "initialDelaySeconds",
    "timeoutSeconds",
    "periodSeconds",
    "successThreshold",
    "failureThreshold",
)


def _validate_probe(
    probe: Object, name: str, grace: int | None, path: str, field_errors: FieldErrors
) -> None:
    validate_handler(probe, grace, path, field_errors)
    common.validate_non_negative_fields(probe, _PROBE_NUMBERS, path, field_errors)
    probe_grace = probe.get("terminationGracePeriodSeconds")
    field_path = f"{path}.terminationGracePeriodSeconds"
    if probe_grace is not None and probe_grace <= 0:
        field_errors.append(errors.field_invalid(field_path, probe_grace, "must be greater than 0"))
    if name == "readinessProbe":
        if probe_grace is not None:
            field_errors.append(
                errors.field_invalid(field_path, probe_grace, "must not be set for readinessProbes")
            )
    elif (probe.get("successThreshold") or 0) != 1:
        text = "must be 1"
        field_errors.append(
            errors.field_invalid(f"{path}.successThreshold", probe.get("successThreshold") or 0, text)
        )


def validate_lifecycle_and_probes(
    container: Object, grace: int | None, system: str | None, path: str, found: FieldErrors
) -> None:
    """Validates a container's hooks and probes. ``system`` is the pod's OS, if set."""
    lifecycle = container.get("lifecycle")
    if lifecycle:
        for name in ("postStart", "preStop"):
            if lifecycle.get(name) is not None:
                validate_handler(lifecycle[name], grace, f"{path}.lifecycle.{name}", found)
        signal = lifecycle.get("stopSignal")
        if signal is not None:
            _validate_stop_signal(signal, system, f"{path}.lifecycle.stopSignal", found)
    for name in ("livenessProbe", "readinessProbe", "startupProbe"):
        probe = container.get(name)
        if probe is not None:
            _validate_probe(probe, name, grace, f"{path}.{name}", found)


def _validate_stop_signal(signal: str, system: str | None, path: str, field_errors: FieldErrors) -> None:
    if system is None:
        text = "may not be set for containers with empty `spec.os.name`"
        field_errors.append(errors.field_forbidden(path, text))
    elif system == "windows":
        common.validate_optional_enum(signal, _WINDOWS_SIGNALS, path, field_errors)
    elif system == "linux":
        common.validate_optional_enum(signal, _LINUX_SIGNALS, path, field_errors)
