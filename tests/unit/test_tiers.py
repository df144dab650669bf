"""Every test has a tier and a timeout, and in CI a skip fails the run unless it is on the allow-list."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests import tiers

ROOT = Path(__file__).parents[2]
SKIPS = """
import pytest

def test_skips_in_its_body():
    pytest.skip("there is no browser")

@pytest.mark.skipif(True, reason="needs containerd 2 and runc 1.2")
def test_allowed():
    pass
"""
HANGS = """
import threading

def wait_in_a_thread():
    threading.Event().wait()

def test_hangs():
    threading.Thread(target=wait_in_a_thread, daemon=True).start()
    threading.Event().wait()
"""


def run_pytest(directory, ci):
    tests = directory / "tests/component/kubelet"
    tests.mkdir(parents=True)
    (tests / "test_kubelet_runtime_features.py").write_text(SKIPS)
    (tests / "test_module.py").write_text("import pytest\npytest.importorskip('no_such_module')\n")
    return run_with_tiers(directory, "--continue-on-collection-errors", ci=ci)


def run_with_tiers(directory, *arguments, ci=""):
    (directory / "pytest.ini").write_text("[pytest]\n")
    environment = {**os.environ, "CI": ci, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    plugins = ("-p", "tests.tiers", "-p", "pytest_timeout")
    command = [sys.executable, "-P", "-m", "pytest", "-q", *plugins, *arguments]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)


def collect(directory, path, source, marker):
    (directory / path).parent.mkdir(parents=True)
    (directory / path).write_text(f"import pytest\n{source}\n")
    return run_with_tiers(directory, "--collect-only", "-m", marker)


def test_ci_fails_on_skipped_tests_not_in_allow_list(tmp_path):
    result = run_pytest(tmp_path, "true")
    assert result.returncode == 1
    assert "1 failed, 1 skipped, 1 error" in result.stdout
    assert "Skipped in CI: there is no browser" in result.stdout


def test_skipped_tests_are_allowed_outside_ci(tmp_path):
    result = run_pytest(tmp_path, "")
    assert (result.returncode, "3 skipped" in result.stdout) == (0, True)


@pytest.mark.parametrize(
    ("path", "source", "tier"),
    [
        ("tests/unit/test_new.py", "def test(): pass", 1),
        ("tests/unit/test_new.py", "@pytest.mark.tier3\ndef test(): pass", 3),
        ("tests/component/apiserver/test_new.py", "def test(): pass", 1),
        ("tests/component/apiserver/test_new.py", "def test(etcd_server): pass", 2),
        ("tests/component/new/test_new.py", "def test(): pass", 2),
        ("tests/component/kubeforge/cloud/test_new.py", "def test(etcd_server): pass", 3),
        ("tests/e2e/test_new.py", "def test(): pass", 3),
    ],
)
def test_directory_determines_the_tier_unless_the_test_is_postponed(tmp_path, path, source, tier):
    assert collect(tmp_path, path, source, f"tier{tier}").returncode == 0


def test_marker_of_a_tier_in_which_no_suite_would_run_the_test_is_an_error(tmp_path):
    result = collect(tmp_path, "tests/e2e/test_new.py", "@pytest.mark.tier2\ndef test(): pass", "tier2")
    assert "tests/e2e/test_new.py is marked for tier 2" in result.stderr


def test_skip_allow_list_has_no_stale_entries():
    for path, reason, _ in tiers.ALLOWED_SKIPS:
        assert reason in (ROOT / path).read_text()


def test_test_has_the_timeout_of_its_tier(request):
    if request.config.getoption("timeout") is None:
        assert request.node.get_closest_marker("timeout").args == (tiers.TIMEOUTS["tier1"],)
    assert tiers.timeout_of("tests/e2e/single_node/test_smoke.py", "tier1") > tiers.TIMEOUTS["tier2"]


def test_hanging_test_fails_with_the_stacks_of_all_threads(tmp_path):
    (tmp_path / "test_hangs.py").write_text(HANGS)
    result = run_with_tiers(tmp_path, "--timeout=0.5")
    assert result.returncode == 1
    assert "Timeout" in result.stdout and "in wait_in_a_thread" in result.stdout
