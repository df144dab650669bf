"""The shared builders and fakes in ``tests/support``."""

import inspect
from pathlib import Path

from control_plane.node.kubelet.cri.client import RuntimeClient
from tests.support import builders, certs
from tests.support.fake_runtime import FakeRuntime


def test_builders_add_nothing_that_a_test_did_not_ask_for():
    assert builders.pod("web") == {"metadata": {"name": "web"}, "spec": {}}
    assert builders.container("app") == {"name": "app"}
    assert list(certs.certificate("web", certs.new_key()).extensions) == []
    assert list(certs.signing_request("web").extensions) == []


def test_fake_runtime_has_the_signatures_of_the_real_client():
    methods = inspect.getmembers(FakeRuntime, inspect.iscoroutinefunction)
    assert methods
    for name, method in methods:
        assert inspect.signature(method) == inspect.signature(getattr(RuntimeClient, name)), name


def test_no_new_helper_module_is_added_at_the_top_of_tests():
    modules = {file.name for file in Path(__file__).parents[1].glob("*.py")}
    # pytest loads the first two, and scripts outside the repository import the others by these names.
    allowed = {"conftest.py", "tiers.py", "ports.py", "sshd.py"}
    assert modules <= allowed, "Move shared helper modules into tests/support."
