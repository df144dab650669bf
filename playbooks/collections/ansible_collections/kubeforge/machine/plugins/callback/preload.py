"""The `preload` callback does once what Ansible would repeat for every task.

Ansible forks for each task on each machine. This collection's tasks get threads instead
(`plugin_utils/threads.py`). For other tasks, filter and test plugins are loaded before the first fork.
Compiling templates takes a third of a task's CPU time, so they are cached in memory and, between runs, in
Jinja's bytecode cache.
"""

import functools
import gc
import os
from pathlib import Path
from typing import Any

import ansible
import jinja2
from ansible._internal._templating import _jinja_bits
from ansible.plugins.callback import CallbackBase
from ansible.plugins.loader import connection_loader, filter_loader, shell_loader, test_loader
from ansible_collections.kubeforge.machine.plugins.plugin_utils import idle, template_variables, threads

DOCUMENTATION = """
name: preload
type: aggregate
short_description: loads plugins before the first task is forked
description: Needs to be named in C(callbacks_enabled). Prints nothing.
options: {}
"""


def cache_compiled_templates(folder: Path) -> None:
    """Cache compiled templates in `folder`, which only its owner may write to."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    cache = jinja2.FileSystemBytecodeCache(str(folder))
    compiled_templates: dict[str, Any] = {}
    compile_template = _jinja_bits.AnsibleEnvironment.compile

    def compile_template_cached(environment: Any, source: Any, *arguments: Any, **options: Any) -> Any:
        if arguments or options:
            return compile_template(environment, source, *arguments, **options)
        context = _jinja_bits._TemplateCompileContext.current(optional=True)
        settings = [getattr(environment, name) for name in _jinja_bits._TEMPLATE_OVERRIDE_FIELD_NAMES]
        escape_backslashes = bool(context and context.escape_backslashes)
        name = f"{ansible.__version__} {jinja2.__version__} {escape_backslashes} {settings} {source}"
        if name not in compiled_templates:
            # An expression, such as a task's condition, arrives as a syntax tree.
            bucket = cache.get_bucket(environment, name, None, str(source))
            if bucket.code is None:
                bucket.code = compile_template(environment, source)
                cache.set_bucket(bucket)
            compiled_templates[name] = bucket.code
        return compiled_templates[name]

    _jinja_bits.AnsibleEnvironment.compile = compile_template_cached


class CallbackModule(CallbackBase):  # type: ignore[misc]  # ansible has no types
    """Loads plugins when the playbook starts."""

    CALLBACK_VERSION = 2.0
    CALLBACK_TYPE = "aggregate"
    CALLBACK_NAME = "kubeforge.machine.preload"
    CALLBACK_NEEDS_ENABLED = True

    def v2_playbook_on_start(self, playbook: Any) -> None:
        for loader in (filter_loader, test_loader):
            list(loader.all())
            loader.get = functools.cache(loader.get)
        connection_loader.get("ssh", class_only=True)
        shell_loader.get("sh", class_only=True)
        base_dir = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        cache_compiled_templates(Path(base_dir) / "kubeforge" / "templates")
        template_variables.wrap_on_first_use()
        # Keep the forks' garbage collector from touching, and so copying, shared memory pages.
        gc.freeze()
        gc.set_threshold(20_000, 20, 100)
        gc.enable()
        idle.sleep_until_results()
        threads.enable_threaded_workers()
