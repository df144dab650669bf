"""Runs ansible-lint with one syntax check for all playbooks and roles, instead of starting Ansible for each.

If that check fails, ansible-lint checks each file as usual, so that it reports the file and the line.
"""

import functools
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ansible_compat.runtime import Runtime
from ansiblelint import __main__ as command_line
from ansiblelint.file_utils import Lintable
from ansiblelint.runner import Runner
from wcmatch import _wcparse

_check_each_file = Runner._map_syntax_check_workers
_has_playbook = Runtime.has_playbook
_compile_globs = _wcparse.compile
_compile_one_glob = functools.cache(_compile_globs)


def _compile_globs_once(patterns: Any, *arguments: Any, **options: Any) -> Any:
    """ansible-lint parses the pattern of each kind of file again for every file that it finds."""
    compile_globs = _compile_one_glob if isinstance(patterns, str) else _compile_globs
    return compile_globs(patterns, *arguments, **options)


def _check_all_files(runner: Runner, worker: Callable[..., Any], files: list[Lintable]) -> list[Any]:
    playbooks = [str(file.path) for file in files if file.kind == "playbook"]
    roles = [str(file.path) for file in files if file.kind == "role"]
    tasks = [{"ansible.builtin.import_role": {"name": role}} for role in roles]
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as role_playbook:
        json.dump([{"hosts": "localhost", "tasks": tasks}], role_playbook)
        role_playbook.flush()
        result = subprocess.run(
            ["ansible-playbook", "--syntax-check", role_playbook.name, *playbooks],
            env=runner.app.runtime.environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
    if result.returncode:
        return _check_each_file(runner, worker, files)
    # ansible-lint would check every imported playbook again.
    checked = {file.path.resolve() for file in files}
    Runtime.has_playbook = lambda runtime, playbook, **options: (
        Path(playbook).resolve() in checked or _has_playbook(runtime, playbook, **options)
    )
    return []


if __name__ == "__main__":
    Runner._map_syntax_check_workers = _check_all_files
    _wcparse.compile = _compile_globs_once
    sys.exit(command_line._run_cli_entrypoint())
