"""The base of the collection's actions, which run small Python programs on the machine.

A stock module costs up to half a second of CPU time, mostly to unpack and compile Ansible's library for each
call. The programs in `plugins/remote` need only the standard library. They are sent to `python3` over
standard input, leave no files behind, and respond with one line of JSON.

Each program has `run(params, check)`, which returns the result or raises `Failure` with a message for the
user.
"""

from __future__ import annotations

import base64
import json
import re
import zlib
from pathlib import Path
from typing import Any, ClassVar

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase
from ansible_collections.kubeforge.machine.plugins.plugin_utils import resident, threads

PROGRAMS = Path(__file__).parents[1] / "remote"
MARK = "kubeforge-result:"
START = ";".join(
    (
        "import os,zlib,base64",
        # Child processes must not consume the requests.
        "requests=os.fdopen(os.dup(0),'rb')",
        "os.dup2(os.open(os.devnull,os.O_RDONLY),0)",
        "[exec(compile(zlib.decompress(base64.b64decode(line)),'kubeforge','exec'),{}) for line in requests]",
    )
)
"""The script for `python3 -c`, which executes each line of its standard input as a request."""
PACKAGE = "ansible_collections.kubeforge.machine.plugins.remote"
IMPORT = re.compile(rf"from {re.escape(PACKAGE)}(?:\.(\w+))? import (\([^)]*\)|.*)")
FRAME = """
import json, os, traceback
os.umask(0o022)  # sudo and PAM may have set a stricter one, and services must read what we install
compiled = vars(sys.modules["__main__"]).setdefault("compiled", {})  # by earlier requests to this process
def load(name, source):
    parts = name.split(".")
    for end in range(1, len(parts)):
        sys.modules.setdefault(".".join(parts[:end]), type(sys)(".".join(parts[:end])))
    module = type(sys)(name)
    sys.modules[name] = module
    setattr(sys.modules[".".join(parts[:-1])], parts[-1], module)
    if source not in compiled:
        compiled[source] = compile(source, name, "exec")
    exec(compiled[source], module.__dict__)
    return module
request = json.loads(REQUEST)
modules = [load(name, source) for name, source in request["programs"]]
try:
    result = modules[-1].run(request["params"], request["check"])
except modules[0].Failure as failure:
    result = {"failed": True, "msg": str(failure)}
except OSError as error:
    result = {"failed": True, "msg": (error.filename or "") + ": " + (error.strerror or str(error))}
except Exception:
    result = {"failed": True, "msg": "unexpected: " + traceback.format_exc()}
print("\\n" + MARK + json.dumps(result), flush=True)
"""


def _collect(name: str, found: dict[str, str]) -> None:
    """Add a program's source to `found`, after the programs that it imports."""
    if name not in found:
        source = (PROGRAMS / f"{name}.py").read_text()
        for module, names in IMPORT.findall(source):
            for imported in [module] if module else re.findall(r"\w+", names):
                _collect(imported, found)
        found[name] = source


def sources(programs: tuple[str, ...]) -> dict[str, str]:
    """Return the sources of `programs` and of all they import, in the order in which they are loaded."""
    found: dict[str, str] = {}
    for name in ("failure", *programs):
        _collect(name, found)
    return found


def request(programs: tuple[str, ...], params: dict[str, Any], *, check: bool) -> bytes:
    """Encode a request for START, with the programs and the arguments for the last one's `run`."""
    modules = [(f"{PACKAGE}.{name}", source) for name, source in sources(programs).items()]
    content = json.dumps({"programs": modules, "params": params, "check": check}, default=str)
    text = f"import sys\nMARK = {MARK!r}\nREQUEST = {content!r}\n{FRAME}"
    return base64.b64encode(zlib.compress(text.encode(), 1))


def answer(output: str) -> dict[str, Any] | None:
    """Extract the result from the machine's output."""
    for line in output.splitlines():
        if line.startswith(MARK):
            return dict(json.loads(line.removeprefix(MARK)))
    return None


class RemoteAction(ActionBase):  # type: ignore[misc]  # ansible has no types
    """An action that sends `programs`, with those they import, and calls the last one's `run`."""

    programs: ClassVar[tuple[str, ...]]
    argument_spec: ClassVar[dict[str, dict[str, Any]]] = {}

    def run(self, tmp: Any = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        threads.wait_in(self._connection)
        result.update(self.act(self.arguments(), task_vars or {}))
        return result

    def arguments(self) -> dict[str, Any]:
        """Return the task's arguments, checked against `argument_spec`."""
        _, checked = self.validate_argument_spec(argument_spec=self.argument_spec)
        return dict(checked)

    def act(self, arguments: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        """Perform the action. By default, pass the arguments to the programs unchanged."""
        return self.remote(arguments, variables)

    def remote(self, params: dict[str, Any], variables: dict[str, Any]) -> dict[str, Any]:
        """Run the programs on the machine and return the result of the last one's `run`."""
        data = request(self.programs, params, check=bool(self._task.check_mode))
        python = variables.get("ansible_python_interpreter") or "/usr/bin/python3"
        with resident.preferred(self._connection):
            done = self._low_level_execute_command(f'{python} -I -c "{START}"', in_data=data)
        if (found := answer(done["stdout"])) is not None:
            return found
        said = (done["stderr"] or done["stdout"]).strip()[-800:]
        raise AnsibleActionFail(
            f"{python} on the machine returned no result (exit code {done['rc']}): {said}"
        )
