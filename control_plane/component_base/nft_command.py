"""Runs nft transactions, also where nft crashes on the sets that a newer version has created.

Before a change, nft reads the sets of all tables. Debian 12's version 1.0.6 crashes on any set from 1.1.2 or
newer, which a host-network pod can create. If a script ends by listing a table or one of its chains, nft
reads only that table, so a script is repeated with such an ending after a crash. Nothing is committed before.

Source: nftables 1.0.6, src/cache.c (nft_cache_evaluate).
"""

import logging
import re
import secrets
import signal
from collections.abc import Callable

from control_plane.component_base import subprocesses

log = logging.getLogger(__name__)

#: The timeout in seconds. A table with thousands of Services can take a minute on a busy kernel, and is
#: committed even if we stop waiting.
_TIMEOUT = 600.0
#: This chain stays empty, so listing it costs little however large its table is.
_EMPTY_CHAIN = "nft-workaround"


def _narrowing_endings(script: str) -> list[str]:
    """Returns an ending with which nft reads only the script's table, and one with which it reads none.

    The second suits only scripts that delete a table or replace it, which a newer nft may have written.
    """
    # The kernel removes a table with this flag when its process exits.
    scratch = f"ip kubeforge-scratch-{secrets.token_hex(4)}"
    endings = [f"\nadd table {scratch} {{ flags owner; }}\nlist table {scratch}\n"]
    table = re.search(r"\b(?:inet|ip6?) [\w-]+", script)
    if table and not script.rstrip().rpartition("\n")[2].startswith("delete table"):
        chain = f"{table[0]} {_EMPTY_CHAIN}"
        endings.insert(0, f"\nadd chain {chain}\nlist chain {chain}\n")
    return endings


class Nft:
    """Applies scripts, and remembers a crash so that not every change causes a core dump."""

    def __init__(self) -> None:
        self._has_crashed = False

    async def apply(self, script: str, started: Callable[[int], None] | None = None) -> None:
        """Runs a script that changes one table or only deletes tables. ``started`` gets each process's PID.

        Raises: CommandError.
        """
        endings = ([] if self._has_crashed else [""]) + _narrowing_endings(script)
        for ending in endings:
            try:
                stdin = (script + ending).encode()
                await subprocesses.run("nft", "-f", "-", stdin=stdin, timeout=_TIMEOUT, started=started)
                return
            except subprocesses.CommandError as error:
                if error.code != -signal.SIGSEGV or ending == endings[-1]:
                    raise
            if not self._has_crashed:
                log.warning(
                    "nft crashed, probably on a set from a newer version; it now reads only our table"
                )
                self._has_crashed = True


async def delete_tables(*tables: str) -> None:
    """Deletes those of the tables that exist, each given as family and name. Raises: CommandError."""
    await Nft().apply("".join(f"add table {table}\ndelete table {table}\n" for table in tables))
