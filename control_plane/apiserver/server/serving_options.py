"""Validates the flags for serving, request limits and shutdown.

Source: k8s.io/apiserver/pkg/server/options/{serving.go, server_run_options.go}.
"""

from __future__ import annotations

from control_plane.component_base.flags import UsageError, Values


def check(values: Values) -> None:
    """Checks the flags' ranges and combinations.

    Raises: UsageError for the first invalid flag.
    """
    chance = values.number("goaway-chance")
    if not 0 <= chance <= 0.02:
        raise UsageError(f"--goaway-chance {chance:g} can not be less than 0 or greater than 0.02")
    for name in ("max-requests-inflight", "max-mutating-requests-inflight", "min-request-timeout"):
        if values.integer(name) < 0:
            raise UsageError(f"--{name} can not be negative value")
    if values.boolean("enable-priority-and-fairness") and not (
        values.integer("max-requests-inflight") + values.integer("max-mutating-requests-inflight")
    ):
        raise UsageError(
            "--max-requests-inflight and --max-mutating-requests-inflight cannot both be 0 with "
            "--enable-priority-and-fairness"
        )
    for name in (
        "livez-grace-period",
        "shutdown-delay-duration",
        "shutdown-watch-termination-grace-period",
        "event-ttl",
    ):
        if values.seconds(name) < 0:
            raise UsageError(f"--{name} can not be a negative value")
    if values.integer("lease-reuse-duration-seconds") < 0:
        raise UsageError("--lease-reuse-duration-seconds can not be negative value")
    if values.seconds("request-timeout") <= 0:
        raise UsageError("--request-timeout can not be negative value")
    if bool(values.string("tls-cert-file")) != bool(values.string("tls-private-key-file")):
        raise UsageError("--tls-cert-file and --tls-private-key-file must be specified together")
