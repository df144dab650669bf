"""Installed services skip the imports that they do not need."""

import pkgutil
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import control_plane
from control_plane.scheduler import custom_plugins

_PROJECT = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
_SCRIPTS = _PROJECT["entry-points"]["kubeforge.services"]
_WORKER_SERVICES = ("kubelet", "kube-proxy", "kube-network", "node-storage", "cluster-dns")
_UNUSED = {"prometheus_client.exposition", "wsgiref"}
_UNUSED_ON_WORKERS = {"cryptography", "html", "http.client", "numpy", "urllib.request"}
_UNUSED_ON_WORKERS |= {"google.protobuf.internal.python_message", "gzip", "sqlite3"}
_PLUGIN = """
from prometheus_client import start_http_server
print("the plugin has all of prometheus_client")
class Plugin:
    def __init__(self, args): ...
"""
_LOAD_PLUGIN = """
from control_plane.scheduler import custom_plugins
custom_plugins.add_import_path({path!r})
custom_plugins.load(custom_plugins.CustomPlugin("Old", frozenset()))
"""


def run_script(path, program, *arguments, before="", after="print(*sys.modules)"):
    """Runs a start script like the installer's with `--version`, and then more code in the same process."""
    function = _SCRIPTS[program].partition(":")[2]
    path.write_text(
        f"import contextlib, sys\n{before}\nfrom control_plane.programs import {function}\n"
        f"with contextlib.suppress(SystemExit):\n    {function}()\n{after}"
    )
    command = [sys.executable, "-I", path, *arguments, "--version"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def test_admin_host_gets_one_command():
    assert list(_PROJECT["scripts"]) == ["kubeforge"]


@pytest.mark.parametrize("program", _SCRIPTS)
def test_each_service_has_a_command_in_the_development_environment(program):
    assert _SCRIPTS[program].partition(":")[2] in Path(sys.executable).with_name(program).read_text()
    assert callable(pkgutil.resolve_name(_SCRIPTS[program]))


@pytest.mark.parametrize("program", [*_WORKER_SERVICES, "kube-apiserver", "kube-scheduler"])
def test_installed_service_does_not_import_what_it_never_uses(program, tmp_path):
    modules = set(run_script(tmp_path / program, program).split())
    assert "control_plane.component_base.flags" in modules
    assert not modules & (_UNUSED | _UNUSED_ON_WORKERS if program in _WORKER_SERVICES else _UNUSED)


def test_installed_service_exports_process_metrics_and_can_still_load_all_of_prometheus_client(tmp_path):
    code = """
from control_plane.component_base import metrics
sys.stdout.write(metrics.render().decode())
assert "prometheus_client.exposition" not in sys.modules
from prometheus_client import generate_latest
assert b"kubernetes_build_info" in generate_latest()
"""
    text = run_script(tmp_path / "kube-proxy", "kube-proxy", after=code)
    assert "process_resident_memory_bytes " in text and "python_info{" in text and "python_gc_" in text


@pytest.mark.parametrize("source", ["--plugins={}", "--plugins {}", "installed"])
def test_plugin_in_an_installed_scheduler_can_use_any_library(source, tmp_path):
    plugins = tmp_path / "plugins"
    (plugins / "old-1.dist-info").mkdir(parents=True)
    (plugins / "old-1.dist-info/METADATA").write_text("Name: old\nVersion: 1\n")
    (plugins / "old-1.dist-info/entry_points.txt").write_text(f"[{custom_plugins.GROUP}]\nOld = old:Plugin\n")
    (plugins / "old.py").write_text(_PLUGIN)
    is_installed = source == "installed"
    output = run_script(
        tmp_path / "kube-scheduler",
        "kube-scheduler",
        *([] if is_installed else source.format(plugins).split()),
        before=f"sys.path.append({str(plugins)!r})" if is_installed else "",
        after=_LOAD_PLUGIN.format(path=str(plugins)),
    )
    assert "the plugin has all" in output


def test_installed_api_server_finds_atomic_values_in_the_list_items_of_a_policy_mutation(tmp_path):
    code = """
from control_plane.api.structured import schema
from control_plane.apiserver.admission.policy import application
pod = {"spec": {"containers": [{"name": "app", "args": ["--debug"]}]}}
print(application._atomic_paths(schema.type_of_definition("io.k8s.api.core.v1.Pod"), pod, ""))
"""
    output = run_script(tmp_path / "kube-apiserver", "kube-apiserver", after=code)
    assert "['.spec.containers[0].args']" in output


def test_running_service_imports_from_its_own_release_after_an_upgrade_switches_the_symlink(tmp_path):
    for release in ("old", "new"):
        package = tmp_path / release / "control_plane"
        (package / "early").mkdir(parents=True)
        shutil.copy(control_plane.__file__, package)
        (package / "early/__init__.py").touch()
        for module in ("late.py", "early/late.py"):
            (package / module).write_text(f"RELEASE = {release!r}")
        (package / "service.py").write_text(
            "import os\nimport control_plane.early\n"
            "lazy from control_plane import late\nlazy from control_plane.early import late as nested\n"
            "os.replace('next', 'venv')\nprint(late.RELEASE, nested.RELEASE)"
        )
    (tmp_path / "venv").symlink_to("old")
    (tmp_path / "next").symlink_to("new")
    command = [sys.executable, "-S", "-m", "control_plane.service"]
    environment = {"PYTHONPATH": str(tmp_path / "venv")}
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=60)
    assert output.split() == ["old", "old"]
