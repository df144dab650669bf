"""A service stops although its collector does not respond."""

import threading

import pytest
from opentelemetry.sdk.trace import TracerProvider, export

from control_plane.component_base import tracing


def test_close_does_not_wait_for_a_stuck_export(monkeypatch: pytest.MonkeyPatch) -> None:
    may_finish, has_finished = threading.Event(), threading.Event()

    class StuckExporter(export.SpanExporter):
        def export(self, spans: object) -> export.SpanExportResult:
            may_finish.wait(20)
            has_finished.set()
            return export.SpanExportResult.FAILURE

    monkeypatch.setattr(tracing, "_FLUSH_SECONDS", 0.01)
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(export.BatchSpanProcessor(StuckExporter()))
    provider.get_tracer("test").start_span("request").end()
    tracing.close(provider)
    assert not has_finished.is_set()
    may_finish.set()
    assert has_finished.wait(60)
