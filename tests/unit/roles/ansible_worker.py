"""Renders site.yml for one machine at a time, with Ansible's variables, conditions and templates.

It reads requests and writes replies as lines of JSON. It is a separate process, because Ansible's plugin
loader takes over imports. Unlike ansible-playbook, it loads the playbook and compiles each template once.
"""

import base64
import functools
import gc
import json
import sys
import traceback
from pathlib import Path

from ansible._internal._task import TaskContext
from ansible._internal._templating._engine import TemplateEngine
from ansible.inventory.manager import InventoryManager
from ansible.parsing.dataloader import DataLoader
from ansible.playbook import Playbook
from ansible.playbook.block import Block
from ansible.playbook.play_context import PlayContext
from ansible.plugins import loader as plugins
from ansible.template import Templar
from ansible.vars.hostvars import HostVars
from ansible.vars.manager import VariableManager

UNCHANGED = {"changed": False, "written": []}


def tasks_of(blocks):
    for item in blocks:
        if isinstance(item, Block):
            yield from tasks_of(item.block)
        elif not item.implicit:
            yield item


def task_context(task, variables):
    return TaskContext.create(task, variables.copy(), variables["inventory_hostname"])


def registered_name(task):
    """`register` is a mapping from names to expressions."""
    return "".join(task.register or "")


class Renderer:
    def __init__(self, playbooks):
        self._loader = DataLoader()
        manager = VariableManager(self._loader, InventoryManager(self._loader, parse=False))
        playbook = Playbook.load(str(playbooks / "site.yml"), manager, self._loader)
        self._plays = [(play, list(tasks_of(play.compile()))) for play in playbook.get_plays()]
        self._playbooks = playbooks
        self._loader.set_basedir(str(playbooks))

    def render(self, request):
        """Return the calls that the playbook makes on a machine, in their order."""
        inventory = InventoryManager(self._loader, [request["inventory"]])
        manager = VariableManager(self._loader, inventory)
        manager.safe_basedir = True  # It then reads the group_vars next to the playbook.
        HostVars(inventory, manager, self._loader)
        host, registered, calls = inventory.get_host(request["host"]), {}, []
        for play, tasks in self._plays:
            if host not in inventory.get_hosts(play.hosts):
                continue
            for task in tasks:
                variables = manager.get_vars(play=play, host=host, task=task) | registered
                variables |= request["extra_variables"]
                variables["ansible_search_path"] = [*task.get_search_path(), str(self._playbooks)]
                result = {"changed": False, "skipped": True}
                if task._resolve_conditional(task.when, variables):
                    call = self._call(task, variables)
                    call |= {"play": play.name, "strategy": play.strategy}
                    if call["module"] == "unit":
                        call["restarted_by"] = list(self._restart_causes(task, variables, calls))
                    calls.append(call)
                    if call["module"] == "assert" and not call["arguments"]["passed"]:
                        return calls
                    result = reply_to(call, request)
                registered |= result.get("ansible_facts", {})
                if name := registered_name(task):
                    registered[name] = result
        return calls

    def _call(self, original, variables):
        task = original.copy(exclude_parent=True, exclude_tasks=True)
        task._parent = original._parent
        engine, module = TemplateEngine(self._loader, variables), task.action.rpartition(".")[2]
        with task_context(task, variables):
            task.post_validate(engine)
            templar = Templar._from_template_engine(engine)
            action = plugins.action_loader.get(task.action, task, None, PlayContext(), self._loader, templar)
            if module == "assert":
                arguments = {"passed": templar.evaluate_conditional(task.args["that"])}
            else:
                arguments = action.arguments()
            if module == "files":
                arguments = resolve_files(action, arguments, variables)
        return {
            "role": task._role.get_name() if task._role else "",
            "name": task.name,
            "module": module,
            "tags": list(task.tags),
            "throttle": task.throttle,
            "register": registered_name(task),
            "arguments": arguments,
        }

    def _restart_causes(self, task, variables, calls):
        """Yield each file or module whose change alone restarts the unit, or `always`."""
        expression = task.args.get("changed", False)
        names = [call["register"] for call in calls if call["register"]]
        unchanged = {name: variables[name] | UNCHANGED for name in names}

        def restarts(results):
            return TemplateEngine(self._loader, variables | unchanged | results).template(expression)

        if restarts({}):
            yield "always"
        for call in (call for call in calls if call["register"] and call["register"] in str(expression)):
            paths = [file["dest"] for file in call["arguments"].get("files", ())]
            for cause in paths if call["module"] == "files" else [call["module"]]:
                if restarts({call["register"]: UNCHANGED | {"changed": True, "written": [cause]}}):
                    yield cause


def resolve_files(action, arguments, variables):
    """Return what the real action sends to the machine, with each file's text."""
    sent = {}
    action.remote = lambda params, _: sent.update(params) or {}
    action.act(arguments, variables)
    for file in sent["files"]:
        file["content"] = base64.b64decode(file["content"]).decode(errors="replace")
    return sent


def reply_to(call, request):
    """Return the machine's reply: everything changes on a fresh one, and nothing on any other."""
    arguments, is_fresh = call["arguments"], request["is_fresh"]
    reply = UNCHANGED | {"changed": is_fresh, "stdout": ""}
    match call["module"]:
        case "facts":
            reply["ansible_facts"] = {"kubeforge_machine": request["facts"]}
        case "etcd_member":
            reply["joined"] = request["joins_etcd"]
        case "interface":
            reply["name"] = "ens3"
        case "files" if is_fresh:
            reply["written"] = [file["dest"] for file in arguments["files"]]
        case "packages":
            names = [name.partition("|")[0] for name in arguments["names"]]
            reply["installed"] = names if is_fresh else []
            reply["versions"] = {name: request["versions"].get(name, "9.9") for name in names}
    return reply


def main(playbooks, cache):
    replies, sys.stdout = sys.stdout, sys.stderr
    plugins.init_plugin_loader([str(playbooks / "collections")])
    # These are the optimizations of a real run.
    from ansible_collections.kubeforge.machine.plugins.callback import preload

    preload.cache_compiled_templates(cache)
    preload.template_variables.wrap_on_first_use()
    for loader in (plugins.filter_loader, plugins.test_loader):
        loader.get = functools.cache(loader.get)
    renderer = Renderer(playbooks)
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    for line in sys.stdin:
        try:
            reply = {"calls": renderer.render(json.loads(line))}
        except Exception:
            reply = {"error": traceback.format_exc()}
        print(json.dumps(reply), file=replies, flush=True)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
