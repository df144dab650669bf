"""The configuration of tracing, and what happens where OpenTelemetry is not installed."""

import sys
from pathlib import Path

import pytest

from control_plane.apiserver.filters import tracing
from control_plane.component_base.flags import UsageError
from control_plane.component_base.kubelet_configuration import Tracing
from control_plane.node.kubelet import tracing as kubelet_tracing

_HEAD = "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n"


def test_tracing_without_opentelemetry_error_names_missing_packages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "tracing.yaml"
    path.write_text(_HEAD)
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    with pytest.raises(UsageError, match="opentelemetry-sdk and opentelemetry-exporter-otlp-proto-grpc"):
        tracing.build_tracing_filter(str(path))


def test_tracing_sampling_rate_defaults_to_zero(tmp_path: Path) -> None:
    path = tmp_path / "tracing.yaml"
    path.write_text(_HEAD)
    config = tracing.load(str(path))
    assert (config.endpoint, config.sampling_rate_per_million) == ("localhost:4317", 0)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(_HEAD + "samplingRatePerMillion: -1", "Invalid value: -1", id="negative"),
        pytest.param(_HEAD + "endpont: x", "endpont", id="unknown-field"),
        pytest.param("apiVersion: v1\nkind: Pod", "expected a TracingConfiguration", id="other-kind"),
        pytest.param(_HEAD + "endpoint: [", "tracing.yaml", id="no-yaml"),
    ],
)
def test_invalid_tracing_config_gives_usage_error(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "tracing.yaml"
    path.write_text(text)
    with pytest.raises(UsageError, match=message):
        tracing.load(str(path))


def test_services_start_without_tracing_once_its_libraries_are_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "tracing.yaml"
    path.write_text(_HEAD)
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    assert tracing.build_filter_if_installed(str(path)) is None
    with kubelet_tracing.build_spans(Tracing(), "w1").grpc_call_span("/Version") as metadata:
        assert metadata == ()
    assert caplog.text.count("tracing is off: ") == 2
