"""resident: keeps one Python process on each machine while a playbook runs (`plugin_utils/resident.py`)."""

import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from ansible.plugins.callback import CallbackBase
from ansible_collections.kubeforge.machine.plugins.plugin_utils import broker, resident

DOCUMENTATION = """
name: resident
type: aggregate
short_description: keeps one Python process on each machine while a playbook runs
description: Needs to be named in C(callbacks_enabled). Prints nothing.
options: {}
"""


class CallbackModule(CallbackBase):  # type: ignore[misc]  # ansible has no types
    """Starts the broker before the first task is forked."""

    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "aggregate"
    CALLBACK_NAME = "kubeforge.machine.resident"
    CALLBACK_NEEDS_ENABLED = True

    def v2_playbook_on_start(self, playbook: Any) -> None:
        # A socket's path may have only 103 bytes on macOS.
        is_tmp_path_short = len(tempfile.gettempdir().encode()) < 70
        self._temp_directory = tempfile.TemporaryDirectory(
            prefix="kubeforge-", dir=None if is_tmp_path_short else "/tmp"
        )
        path = str(Path(self._temp_directory.name) / "broker")
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(path)
            listener.listen(128)
            command = [sys.executable, "-I", broker.__file__]
            self._broker_process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=listener.fileno())
        resident.BROKER[:] = [path]

    def v2_playbook_on_stats(self, stats: Any) -> None:
        resident.BROKER.clear()
        self._broker_process.communicate()
        self._temp_directory.cleanup()
