"""Validates the flags for serving, request limits and shutdown.

Source: k8s.io/apiserver/pkg/server/options/{serving.go, server_run_options.go}.
"""

from control_plane.component_base.flags import UsageError, Values


def check(values: Values) -> None:
    """Checks the flags' ranges and combinations.

    Raises: UsageError for the first invalid flag.
    """
    goaway_chance = values.get_float("goaway-chance")
    if not 0 <= goaway_chance <= 0.02:
        raise UsageError(f"--goaway-chance {goaway_chance:g} can not be less than 0 or greater than 0.02")
    for name in ("max-requests-inflight", "max-mutating-requests-inflight", "min-request-timeout"):
        if values.get_int(name) < 0:
            raise UsageError(f"--{name} can not be negative value")
    if values.get_bool("enable-priority-and-fairness") and not (
        values.get_int("max-requests-inflight") + values.get_int("max-mutating-requests-inflight")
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
        if values.get_duration_seconds(name) < 0:
            raise UsageError(f"--{name} can not be a negative value")
    if values.get_int("lease-reuse-duration-seconds") < 0:
        raise UsageError("--lease-reuse-duration-seconds can not be negative value")
    if values.get_duration_seconds("request-timeout") <= 0:
        raise UsageError("--request-timeout can not be negative value")
    if bool(values.get_string("tls-cert-file")) != bool(values.get_string("tls-private-key-file")):
        raise UsageError("--tls-cert-file and --tls-private-key-file must be specified together")
