"""The connect options that admission sees, and the effect of mutating them."""

import pytest

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.endpoints.connect import connector


@pytest.mark.parametrize(
    ("kind", "query", "shown"),
    [
        pytest.param(
            "PodExecOptions",
            {"command": ["sh", "-c"], "stdin": ["true"], "container": ["c"]},
            {"stdin": True, "stdout": True, "stderr": True, "container": "c", "command": ["sh", "-c"]},
            id="exec",
        ),
        pytest.param("PodAttachOptions", {"stderr": ["false"]}, {"stdout": True}, id="attach"),
        pytest.param(
            "PodPortForwardOptions", {"ports": ["80,443", "8080"]}, {"ports": [80, 443, 8080]}, id="ports"
        ),
        pytest.param("NodeProxyOptions", {"x": ["y"]}, {"path": "/metrics"}, id="proxy"),
    ],
)
def test_connect_options_are_built_from_query(kind: str, query: dict[str, list[str]], shown: Object) -> None:
    path = "/metrics" if kind.endswith("ProxyOptions") else ""
    options = connector.build_connect_options(kind, query, path)
    assert options == {"kind": kind, "apiVersion": "v1"} | shown


def test_admission_changes_to_exec_options_reach_kubelet_query() -> None:
    query = {"command": ["sh"], "tty": ["true"], "stdin": ["1"], "other": ["kept"]}
    before = connector.build_connect_options("PodExecOptions", query, "")
    assert connector.apply_option_changes(query, before, dict(before)) is query
    after = {**before, "command": ["true"], "tty": False, "container": "c"}
    changed = connector.apply_option_changes(query, before, after)
    assert changed["command"] == ["true"]
    assert (changed["tty"], changed["stdin"], changed["container"]) == (["false"], ["true"], ["c"])
    assert changed["other"] == ["kept"]


@pytest.mark.parametrize("port", ["http", "²", "9" * 5000])
def test_port_forward_options_with_invalid_port_return_400(port: str) -> None:
    with pytest.raises(errors.StatusError) as raised:
        connector.build_connect_options("PodPortForwardOptions", {"ports": [port]}, "")
    assert raised.value.code == 400
