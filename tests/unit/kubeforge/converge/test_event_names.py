"""The packages, units and paths that a task's event names, and that `plan` shows."""

from types import SimpleNamespace

import pytest

from kubeforge.converge.callback import kubeforge_events


@pytest.mark.parametrize(
    ("arguments", "results", "names"),
    [
        ({"name": ["a", "b"], "dest": "/c"}, [], ["a", "b"]),
        ({"pkg": "a"}, [], ["a"]),
        ({"dest": "/a"}, [], ["/a"]),
        ({"path": "/a"}, [], ["/a"]),
        ({"path": "{{ item }}"}, [{"item": "/a", "changed": True}, {"item": "/b"}, "skipped"], ["/a"]),
        ({}, [{"item": {"key": "a"}, "changed": True}], []),
    ],
)
def test_task_is_named_by_its_target_or_its_changed_items(arguments, results, names):
    task = SimpleNamespace(args=arguments)
    assert kubeforge_events._task_target_names(task, {"results": results}) == names
