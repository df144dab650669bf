"""The base of actions that take part in a rollout (`kubeforge.rollout.config_rollout`).

The variable `kubeforge_rollout` selects the `step`; without it, changes are applied directly.

* `hold`: all machines at once. A change to a service that works is not made, but appended to the file `held`
  on the admin host, as a line with the machine and the unit. A line with `drain` asks for that first,
  and one with `together` says that the pod network must change on all nodes at once.
* `apply`: one wave of machines. Changes are recorded in an undo log, and validated before a restart.
"""

from typing import Any

from ansible.errors import AnsibleActionFail
from ansible_collections.kubeforge.machine.plugins.plugin_utils.remote import RemoteAction


class RolloutAction(RemoteAction):
    """Gives the programs `rollout`: the variable with this machine's `address`, or None."""

    def unit_to_hold(self, params: dict[str, Any]) -> str:
        """Return the only unit whose change the machine may hold back in this call."""
        return ""

    def remote(self, params: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        config = variables.get("kubeforge_rollout")
        rollout = {**config, "address": variables["kubeforge_address"]} if config else None
        result = super().remote(params | {"rollout": rollout}, variables)
        if result.get("held") and result["held"] != self.unit_to_hold(params):
            raise AnsibleActionFail("the machine's reply holds back a unit that this step does not change")
        if rollout and result.get("held"):
            with open(rollout["held"], "a", encoding="utf-8") as file:
                file.write(f"{variables['inventory_hostname']} {result['held']}\n")
                for request in filter(result.get, ("drain", "together")):
                    file.write(f"{variables['inventory_hostname']} {request}\n")
        return result | self.rendered_call(params, variables, result.get("held", ""))
