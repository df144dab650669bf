"""Helpers for the clouds' credential checks, including detection of an instance identity."""

from pathlib import Path

_DMI = Path("/sys/class/dmi/id")


class MissingCredentials(Exception):
    """Cloud credentials are missing or misconfigured. `hint` says what to do."""

    def __init__(self, problem: str, *, hint: str) -> None:
        super().__init__(problem)
        self.hint = hint


def runs_on(vendor: str, dmi: Path = _DMI) -> bool:
    """Return whether the admin host is an instance in this cloud, and so may have an identity."""
    for name in ("sys_vendor", "product_name", "bios_vendor"):
        try:
            if vendor in (dmi / name).read_text():
                return True
        except OSError:
            continue  # a missing or unreadable file proves nothing
    return False
