"""The requests that delete a moved volume's files, or a volume's copies, with the reason that allows it."""

from control_plane.lib.volume_copies import messages
from kubeforge.volumes import agents as agent_calls


def retire(
    agents: agent_calls.Agents, node: str, volume: str, suffix: str, *, is_compared: bool
) -> messages.Reply:
    """Take a volume off its old node. Its files are only renamed, unless the new node has the same ones."""
    return agents.ask_node(node, messages.Retire(volume=volume, suffix=suffix, delete=is_compared))


def delete_copies(agents: agent_calls.Agents, machine: str, volume: str) -> None:
    """Delete copies that `volumes forget` has named, or that only served an opted-out volume's move."""
    agents.ask_store(machine, messages.DeleteCopies(volume=volume))
