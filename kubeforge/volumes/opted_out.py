"""A move goes through the backup target, and must leave no copy there of a volume whose backups are off."""

import functools
from collections.abc import Callable, Iterable

from control_plane.lib.volume_copies import records
from kubeforge import api_session, errors
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import copies, rebinding
from kubeforge.volumes.planning import Item, Transfer


def find_unwanted(
    agents: agent_calls.Agents, transfer: Transfer, note: Callable[[str], None]
) -> tuple[str, ...]:
    """Earlier copies have to stay, and share their repository with those of the move."""
    if not (items := [item for item in transfer.items if item.is_opted_out]):
        return ()
    catalog = copies.read_catalog(agents)
    unwanted = tuple(item.volume for item in items if not (catalog.of(item.volume) or catalog.warnings))
    for item in (item for item in items if item.volume not in unwanted):
        note(
            f"warning: the move adds copies to any earlier ones of {item.title}, whose backups are off. "
            f"To delete them all, run: kubeforge volumes forget {item.volume}"
        )
    return unwanted


def delete_unwanted(agents: agent_calls.Agents, items: Iterable[Item], note: Callable[[str], None]) -> None:
    """Call this only if a node has the files. A failure must not keep the transfer unfinished."""
    for item in items:
        try:
            pvc = api_session.run(
                agents.state, functools.partial(rebinding.pvc_of, pv=item.pv), repeatable=True
            )
            if pvc is None or records.policy_of(pvc).mode == "off":
                copies.delete(agents, [item.volume])
        except errors.KubeforgeError as error:
            note(
                f"warning: the move's copies of {item.title} were not deleted: {error.message}. "
                f"Delete them with: kubeforge volumes forget {item.volume}"
            )
