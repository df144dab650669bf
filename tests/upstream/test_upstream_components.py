"""Workloads on our API server with upstream's scheduler, controllers and kubelet."""

from typing import Any

from kubeforge.software.bundle import images
from tests.support.waiting import eventually

_DEPLOYMENT = f"""
apiVersion: v1
kind: ConfigMap
metadata: {{name: words}}
data: {{greeting: hello}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: {images.BUSYBOX}
        imagePullPolicy: Never
        command: [sh, -c, "echo started; exec httpd -f -p 8080 -h /words"]
        readinessProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 1}}
        volumeMounts: [{{name: words, mountPath: /words}}]
      volumes: [{{name: words, configMap: {{name: words}}}}]
"""


def test_deployment_runs_and_is_reachable_with_upstream_components(cluster: Any) -> None:
    cluster.kubectl("apply", "-f", "-", stdin=_DEPLOYMENT)
    cluster.kubectl("rollout", "status", "deployment/web", "--timeout=60s")
    (pod, _) = cluster.kubectl("get", "pods", "-l", "app=web", "-o", "name").split()
    assert cluster.kubectl("logs", pod) == "started\n"
    assert (
        cluster.kubectl("exec", "-i", pod, "--", "cat", "-", "/words/greeting", stdin="said: ")
        == "said: hello"
    )
    name = pod.removeprefix("pod/")
    assert cluster.admin.get(f"/api/v1/namespaces/default/pods/{name}:8080/proxy/greeting").body == b"hello"
    cluster.kubectl("delete", "deployment", "web")
    eventually(lambda: not cluster.kubectl("get", "pods", "-o", "name"), "the end of the pods")


def test_upstream_controllers_handle_accounts_quotas_jobs_and_namespaces(cluster: Any) -> None:
    cluster.kubectl("create", "namespace", "many")
    cluster.kubectl("-n", "many", "create", "quota", "q", "--hard=pods=5")
    job = ("create", "job", "once", f"--image={images.BUSYBOX}", "--", "true")
    eventually(lambda: "default" in cluster.kubectl("-n", "many", "get", "serviceaccounts"), "the account")
    cluster.kubectl("-n", "many", *job)
    cluster.kubectl("-n", "many", "wait", "--for=condition=Complete", "job/once", "--timeout=60s")
    # The API server has counted the pod; that it is over, only the controller sees.
    used = ("get", "quota", "q", "-o", "jsonpath={.status.used.pods}")
    eventually(lambda: cluster.kubectl("-n", "many", *used) == "0", "the quota is free again")
    cluster.kubectl("delete", "namespace", "many", "--timeout=60s")
