"""Recover etcd after quorum was lost. `modules/etcd_recover.py` documents the options."""

from typing import Any, ClassVar

from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class ActionModule(RemoteAction):
    """Makes this machine the only etcd member."""

    programs = ("etcd_recover",)
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {"data": {"type": "str", "required": True}}
