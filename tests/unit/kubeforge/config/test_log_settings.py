"""Log destinations are validated before anything is changed."""

import msgspec
import pytest

from control_plane.node.log_shipper.backends import interface
from kubeforge.config import logs


def settings(**fields: object) -> logs.LogSettings:
    return msgspec.convert(fields, logs.LogSettings)


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"store": "loki", "url": "https://loki.example.com/tenant", "username": "a", "password": "b"},
        {"store": "loki", "url": "http://[fd00::1]:3100", "tenant": "one"},
        {"store": "opensearch", "url": "https://search.example.com:9200", "index": "logs", "token": "t"},
        {"store": "syslog", "url": "tls://syslog.example.com"},
    ],
)
def test_valid_log_backend_settings_are_accepted(given: dict[str, object]) -> None:
    assert list(logs.validate_settings(settings(**given))) == []


@pytest.mark.parametrize(
    ("given", "at", "why"),
    [
        ({"url": "https://loki.example.com"}, "store", "name the kind of backend at `url`"),
        ({"store": "loki"}, "url", "write it like https://loki.example.com"),
        ({"store": "loki", "url": "loki:3100"}, "url", "is not a valid URL"),
        ({"store": "loki", "url": "https://loki:port"}, "url", "is not a valid URL"),
        ({"store": "syslog", "url": "https://syslog"}, "url", "write it like tls://"),
        ({"store": "syslog", "url": "tcp://s", "token": "t"}, "username", "does not support credentials"),
        ({"store": "loki", "url": "https://l", "username": "a"}, "username", "must be set together"),
        ({"store": "loki", "url": "https://l", "index": "a"}, "index", "loki does not support this setting"),
        ({"store": "elasticsearch", "url": "https://l", "tenant": "a"}, "tenant", "it is for loki"),
        ({"store": "loki", "url": "https://l", "ca": "ca.crt"}, "ca", "in PEM"),
        ({"store": "loki", "url": "https://l", "disk": "much"}, "disk", "is not a size"),
    ],
)
def test_invalid_log_settings_are_rejected_with_field_name(
    given: dict[str, object], at: str, why: str
) -> None:
    problems = dict(logs.validate_settings(settings(**given)))
    assert why in problems[at]


def test_log_shipper_parses_generated_settings() -> None:
    log_settings = settings(
        store="opensearch",
        url="https://s:9200",
        labels={"a": "b"},
        pod_labels=("app",),
        password="x",
        disk="2Gi",
    )
    variables = logs.ansible_variables(log_settings)
    parsed = msgspec.convert(variables["store"], interface.Settings)
    assert (parsed.store, parsed.index, parsed.labels, parsed.pod_labels) == (
        "elasticsearch",
        "logs-kubernetes-default",
        {"a": "b"},
        ("app",),
    )
    assert variables["disk"] == 2 << 30
