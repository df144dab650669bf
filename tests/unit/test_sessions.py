"""Servers that a third-party test suite leaves behind are stopped."""

import sys
from pathlib import Path

from tests.support import sessions, waiting


def test_leftover_server_in_own_process_group_is_stopped():
    script = "import subprocess; print(subprocess.Popen(['sleep', '600'], process_group=0).pid)"
    result = sessions.run([sys.executable, "-c", script], timeout=60)
    assert result.returncode == 0
    process = Path("/proc", result.stdout.strip())

    def is_stopped():
        return not process.exists() or not (process / "cmdline").read_bytes()

    assert waiting.eventually(is_stopped, "the server's exit", passing=(OSError,))
