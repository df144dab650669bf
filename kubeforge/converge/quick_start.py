"""Runs ansible-playbook, given as the first argument, inside this process.

That cuts its startup time by a quarter and keeps all its children in one process group. The callback
`kubeforge.machine.preload` re-enables garbage collection once the playbook is loaded.
"""

import atexit
import gc
import os
import runpy
import sys
import warnings

if __name__ == "__main__":
    gc.disable()
    atexit.register(gc.freeze)
    # Ansible would import it for a connection plugin that generated inventories never use.
    sys.modules["paramiko"] = None  # type: ignore[assignment]  # makes the import fail
    # Workers call setsid to detach from the terminal, but this process has none. In its own session, a newly
    # forked worker would miss our signal and keep changing its machine.
    os.setsid = lambda: None
    # Ansible imports DSA for its SSH agent. The warning would start every log and some error messages.
    warnings.filterwarnings("ignore", "DSA is deprecated", module="ansible")
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
