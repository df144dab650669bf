"""Runs `control_plane.scheduler.what_if`, in a subprocess because the admin package must not import it."""

import subprocess
import sys

import msgspec

from kubeforge import errors

TIMEOUT_SECONDS = 120.0


def run(**request: object) -> dict[str, str]:
    """Return why pods would get no node, by UID. The arguments are the fields of that module's `Request`.

    Raises: errors.VerifyError if the simulation fails.
    """
    try:
        process = subprocess.run(
            [sys.executable, "-P", "-m", "control_plane.scheduler.what_if"],
            input=msgspec.json.encode(request),
            capture_output=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise errors.VerifyError(f"the scheduler's filters took over {TIMEOUT_SECONDS:.0f} s") from error
    if process.returncode:
        last_line = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise errors.VerifyError(f"the scheduler's filters failed: {last_line}")
    return msgspec.json.decode(process.stdout, type=dict[str, str])
