"""A valid pod for tests to make invalid, and a helper that sets a value at a path."""

import copy
from typing import Any

from control_plane.api import pod_defaults as defaults
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object


def error_strings(field_errors: list[FieldError]) -> list[str]:
    return [str(error) for error in field_errors]


def put(obj: Any, path: str, value: Any) -> None:
    """Sets ``a.b[0].c``; None removes it."""
    steps = path.replace("[", ".").replace("]", "").split(".")
    for step in steps[:-1]:
        if isinstance(obj, list):
            obj = obj[int(step)]
        else:
            if obj.get(step) is None:
                obj[step] = {}
            obj = obj[step]
    last = steps[-1]
    if isinstance(obj, list):
        obj[int(last)] = value
    elif value is None:
        obj.pop(last, None)
    else:
        obj[last] = value


def valid_pod(changes: dict[str, Any] | None = None) -> Object:
    """A valid pod with changes by path."""
    obj: Object = {
        "metadata": {"name": "p", "namespace": "default", "uid": "u"},
        "spec": {
            "containers": [
                {
                    "name": "c",
                    "image": "app:1",
                    "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2"}},
                },
                {"name": "d", "image": "app:1"},
            ],
            "initContainers": [{"name": "i", "image": "app:1"}],
        },
    }
    defaults.default_pod(obj)
    obj = copy.deepcopy(obj)
    for path, value in (changes or {}).items():
        put(obj, path, copy.deepcopy(value))
    return obj
