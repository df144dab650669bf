"""Runs a shell script."""

from __future__ import annotations

import subprocess
from typing import Any

_MAX_OUTPUT_BYTES = 1 << 20


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Return the exit code and the end of the output."""
    result = subprocess.run(["/bin/sh", "-c", params["script"]], capture_output=True, check=False)
    stdout, stderr = (
        output[-_MAX_OUTPUT_BYTES:].decode(errors="replace").rstrip("\r\n")
        for output in (result.stdout, result.stderr)
    )
    return {"changed": True, "rc": result.returncode, "stdout": stdout, "stderr": stderr}
