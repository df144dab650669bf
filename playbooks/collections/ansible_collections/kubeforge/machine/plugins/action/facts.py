"""Gather the facts that the roles use. `modules/facts.py` documents the options."""

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Reads the machine's facts in one call."""

    programs = ("facts",)
