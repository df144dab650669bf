"""/metrics/resources reports what pods request."""

from typing import Any

from control_plane.component_base import metrics
from control_plane.scheduler.resource_metrics import pod_resource_metrics


def metric_lines(**spec: Any) -> list[str]:
    pod = {"metadata": {"namespace": "shop", "name": "web"}, "spec": spec}
    text = metrics.render_families(pod_resource_metrics([pod])).decode()
    return [line for line in text.splitlines() if not line.startswith("#")]


def test_pod_resource_metrics_report_requests_and_limits_with_unit() -> None:
    container = {
        "resources": {
            "requests": {"cpu": "250m", "example.com/gpu": "1", "memory": "0"},
            "limits": {"memory": "1Gi"},
        }
    }
    labels = 'namespace="shop",node="n1",pod="web",priority="10",resource="%s",scheduler="s",unit="%s"'
    samples = metric_lines(containers=[container], nodeName="n1", schedulerName="s", priority=10)
    assert samples == [
        "kube_pod_resource_request{%s} 0.25" % (labels % ("cpu", "cores")),
        "kube_pod_resource_request{%s} 1.0" % (labels % ("example.com/gpu", "")),
        "kube_pod_resource_limit{%s} 1.073741824e+09" % (labels % ("memory", "bytes")),
    ]


def test_pod_overhead_is_added_only_to_existing_limits() -> None:
    container = {"resources": {"limits": {"cpu": "1"}}}
    samples = metric_lines(containers=[container], overhead={"cpu": "1", "memory": "8"})
    values = {line.split("{")[0] + line.split('resource="')[1][:3]: line.split()[-1] for line in samples}
    assert values == {
        "kube_pod_resource_requestcpu": "1.0",
        "kube_pod_resource_requestmem": "8.0",
        "kube_pod_resource_limitcpu": "2.0",
    }
