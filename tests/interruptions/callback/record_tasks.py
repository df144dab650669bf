"""An Ansible callback that makes the collection's tasks record their arguments instead of running."""

import json
import os

from ansible.playbook.task import Task
from ansible.plugins.callback import CallbackBase
from ansible_collections.kubeforge.machine.plugins.plugin_utils import remote

DOCUMENTATION = """
name: record_tasks
type: aggregate
short_description: records tasks for tests/interruptions/playbooks.py
description: Needs to be named in C(callbacks_enabled).
options: {}
"""
ROLLOUT = "kubeforge_rollout"


class CallbackModule(CallbackBase):
    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "aggregate"
    CALLBACK_NAME = "record_tasks"
    CALLBACK_NEEDS_ENABLED = True

    def v2_playbook_on_start(self, playbook):
        self._play = 0
        remote.RemoteAction.run = lambda action, tmp=None, task_vars=None: self._record(action, task_vars)
        # What depends on the step of a rollout is evaluated when the task is replayed.
        resolve = Task._resolve_conditional
        Task._resolve_conditional = lambda task, conditions, *arguments, **options: resolve(
            task, [text for text in conditions if ROLLOUT not in str(text)], *arguments, **options
        )

    def v2_playbook_on_play_start(self, play):
        self._play += 1

    def _record(self, action, variables):
        task, arguments = action._task, action.arguments()
        if action.programs[-1] == "files":
            resolve = action._resolve_entry
            action._resolve_entry = lambda entry, values: resolve(entry, values) | {"copy": entry.get("copy")}
            action.remote = lambda params, values: arguments.update(params) or {}
            action.act(dict(arguments), variables)
        source = task.get_ds().get(task.action) or {}
        entry = {
            "play": self._play,
            "host": variables["inventory_hostname"],
            "role": task._role.get_name() if task._role else "",
            "name": task.name,
            "action": task.action.rpartition(".")[2],
            "tags": list(task.tags),
            "when": [text for text in task.when if ROLLOUT in str(text)],
            "arguments": arguments,
            "templates": {key: value for key, value in source.items() if ROLLOUT in str(value)},
        }
        with open(os.environ["RECORDED_TASKS"], "a") as file:
            file.write(json.dumps(entry, default=str) + "\n")
        return json.loads(os.environ["RECORDED_REPLY"])
