"""A stack is removed only when none of its cloud resources remains. Pulumi's engine is simulated."""

from types import SimpleNamespace

import pytest

from kubeforge.providers import interface
from kubeforge.providers.stacks import automation


@pytest.fixture
def destroy(tmp_path, monkeypatch):
    """Destroys a stack in which the given resources remain, and notes in `removed` if it was removed."""

    def run(resources, removed):
        engine = SimpleNamespace(
            destroy=lambda **_: None,
            export_encrypted=lambda: SimpleNamespace(deployment={"resources": resources}),
            workspace=SimpleNamespace(remove_stack=removed.append),
        )
        stack = automation.Stack("prod", tmp_path, backend="", configuration={}, program=dict)
        monkeypatch.setattr(stack, "_open_stack", lambda watch: engine)
        monkeypatch.setattr(stack, "_repair_state", lambda *_, **__: None)
        stack.destroy(print)

    return run


def test_stack_with_only_components_left_is_removed(destroy):
    removed = []
    destroy([{"urn": "urn:stack"}], removed)
    assert removed == ["prod"]


def test_remaining_resources_keep_the_stack_and_are_named_by_their_cloud_ids(destroy):
    removed, resources = (
        [],
        [{"custom": True, "urn": "urn:a", "id": "vpc-1"}, {"custom": True, "urn": "urn:b"}],
    )
    with pytest.raises(interface.ProvisionError, match="2 resources were not deleted: vpc-1, urn:b"):
        destroy(resources, removed)
    assert removed == []
