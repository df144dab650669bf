"""Runs ansible-playbook, the first argument, in this process: it starts a quarter sooner, and all that it
starts stays in one process group.

The callback `kubeforge.machine.preload` switches the collector on again once the playbook is read.
"""

from __future__ import annotations

import atexit
import gc
import os
import runpy
import sys

if __name__ == "__main__":
    gc.disable()
    atexit.register(gc.freeze)
    # Ansible would load it for a way of connecting that generated inventories never name.
    sys.modules["paramiko"] = None  # type: ignore[assignment]  # how Python is told that there is none
    # Each worker would make a session of its own to be rid of the terminal, which this process has none of.
    # There no signal finds one that was forked a moment ago, and it goes on changing its machine.
    os.setsid = lambda: None
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
