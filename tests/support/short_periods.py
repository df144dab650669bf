"""Runs one of our programs with shorter periods than it has in production, where no flag sets them.

Usage: short_periods.py '{"package.module.CONSTANT": SECONDS}' MODULE [ARGUMENT...]
"""

import gc
import importlib
import json
import runpy
import sys
from collections.abc import Mapping


def command(module: str, periods: Mapping[str, float] | None) -> list[str]:
    """Replaces `python -m MODULE`. ``periods`` has the full names of constants, and their new values."""
    if not periods:
        return [sys.executable, "-m", module]
    return [sys.executable, "-P", __file__, json.dumps(dict(periods)), module]


def replace_constants(periods: Mapping[str, float]) -> None:
    for full_name, seconds in periods.items():
        owner_name, _, name = full_name.rpartition(".")
        owner = importlib.import_module(owner_name)
        if not hasattr(owner, name):
            sys.exit(f"{owner_name} has no constant {name}. Update the test that shortens it.")
        setattr(owner, name, seconds)


def main() -> None:
    periods, module = json.loads(sys.argv[1]), sys.argv[2]
    del sys.argv[1:3]
    gc.disable()  # Imports are faster without it, as in control_plane/programs.py.
    replace_constants(periods)
    gc.freeze()
    gc.enable()
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
