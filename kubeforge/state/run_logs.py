"""Keeps the logs of earlier runs, which are often the only record of how a cluster got into its state."""

import datetime
from pathlib import Path

from kubeforge import vault_values
from kubeforge.state import local as states

HISTORY_DIRECTORY = "history"
KEPT = 200
"""Logs of earlier runs that are kept. One `up` writes one log, or one for each step of a rollout."""


def rotate_log(state: states.ClusterState, name: str) -> Path:
    """Return the path for the log `name`, after moving the previous one into the history."""
    path = states.make_dir(state.logs_dir) / f"{name}.log"
    if path.exists():
        history = states.make_dir(state.logs_dir / HISTORY_DIRECTORY)
        modified_at = datetime.datetime.fromtimestamp(path.stat().st_mtime, datetime.UTC)
        path.replace(history / f"{modified_at:%Y%m%d-%H%M%S.%f}-{name}.log")
        for old in sorted(history.glob("*.log"))[:-KEPT]:
            old.unlink(missing_ok=True)
    return path


def hide_vault_values(log: Path) -> None:
    """Remove the values from Ansible vaults from a log that another program has written."""
    text = log.read_text(encoding="utf-8", errors="replace")
    if (shown := vault_values.hide(text)) != text:
        states.write_atomic(log, shown)
