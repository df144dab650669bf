"""Argo CD deploys an application from a Git repository on this computer."""

import json
import os
from pathlib import Path

from tests.e2e.cluster import Object, eventually, names, run, service
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

NAMESPACE = "argocd"
APPLICATION = "storefront"
"""The name of the Application, and of the namespace to which it deploys."""


def addons(stack: Stack) -> list[Object]:
    probes = {"livenessProbe": {"timeoutSeconds": 30}, "readinessProbe": {"timeoutSeconds": 30}}
    values = {
        "dex": {"enabled": False},
        "notifications": {"enabled": False},
        "applicationSet": {"replicas": 0},
        "repoServer": probes,
        "server": probes,
    }
    chart = stack.chart("argo-cd", repository="https://argoproj.github.io/argo-helm", version="9.5.21")
    chart["values"] = values
    return [{"name": "argocd", "namespace": NAMESPACE, "chart": chart, "timeout": support.TIMEOUT}]


def use(stack: Stack) -> None:
    cluster = stack.cluster
    if "gitops" not in stack.memory:
        stack.memory["gitops"] = []
        support.create_namespace(stack, APPLICATION)
        cluster.apply(_application(_serve_repository(stack)), namespace=NAMESPACE)

    kept, temporary = f"release-{stack.round}", f"temporary-{stack.round}"
    stack.memory["gitops"].append(kept)
    deployment = support.web_deployment("web")
    deployment["spec"]["template"]["metadata"]["annotations"] = {"release": kept}
    _write(stack, "deployment", deployment)
    _write(stack, "service", service("web"))
    for name in (kept, temporary):
        _write(stack, name, resource("v1", "ConfigMap", name, data={"source": "git"}))
    _commit_and_sync(stack, f"Deploy {kept}")
    assert _config_maps(stack) == {*stack.memory["gitops"], temporary}
    running = cluster.get("pods", "--field-selector=status.phase=Running", namespace=APPLICATION)["items"]
    assert kept in [pod["metadata"]["annotations"]["release"] for pod in running]

    # Nobody asks for a refresh here, so only Argo CD's watches can show it the drift.
    cluster.kubectl("-n", APPLICATION, "patch", "configmap", kept, "-p", '{"data": {"source": "kubectl"}}')
    eventually(
        lambda: cluster.get("configmap", kept, namespace=APPLICATION)["data"],
        lambda data: data == {"source": "git"},
        seconds=SECONDS,
        what="the reversal of a manual change",
    )

    (_repository(stack) / f"{temporary}.json").unlink()
    _commit_and_sync(stack, f"Remove {temporary}")
    assert _config_maps(stack) == set(stack.memory["gitops"])


def _application(url: str) -> Object:
    spec = {
        "project": "default",
        "source": {"repoURL": url, "targetRevision": "main", "path": "."},
        "destination": {"server": "https://kubernetes.default.svc", "namespace": APPLICATION},
        "syncPolicy": {"automated": {"prune": True, "selfHeal": True}},
    }
    return resource("argoproj.io/v1alpha1", "Application", APPLICATION, spec=spec)


def _repository(stack: Stack) -> Path:
    return stack.directory / "git" / APPLICATION


def _git(stack: Stack, *arguments: str) -> str:
    author = ("-c", "user.name=Platform suite", "-c", "user.email=platform@example.com")
    environment = {"GIT_CONFIG_GLOBAL": os.devnull}
    return run("git", "-C", _repository(stack), *author, *arguments, environment=environment).stdout.strip()


def _serve_repository(stack: Stack) -> str:
    """Creates the repository, serves it read-only, and returns its URL."""
    _repository(stack).mkdir(parents=True)
    _git(stack, "init", "--initial-branch=main")
    _git(stack, "commit", "--allow-empty", "--message", "Start")
    port = support.free_port(stack)
    support.start_server(
        stack,
        # `git daemon` would run this program as a child process.
        f"{_git(stack, '--exec-path')}/git-daemon",
        f"--listen={stack.host_address}",
        f"--port={port}",
        f"--base-path={_repository(stack).parent}",
        "--export-all",
        port=port,
    )
    return f"git://{stack.host_address}:{port}/{APPLICATION}"


def _write(stack: Stack, name: str, value: Object) -> None:
    (_repository(stack) / f"{name}.json").write_text(json.dumps(value))


def _commit_and_sync(stack: Stack, message: str) -> None:
    """Commits, requests a refresh as a Git host's webhook does, and waits for the automatic sync."""
    _git(stack, "add", "--all")
    _git(stack, "commit", "--message", message)
    revision = _git(stack, "rev-parse", "HEAD")
    refresh = ("annotate", "--overwrite", "application", APPLICATION, "argocd.argoproj.io/refresh=normal")
    stack.cluster.kubectl("-n", NAMESPACE, *refresh)

    def is_synced(status: Object) -> bool:
        sync, operation = status.get("sync", {}), status.get("operationState", {})
        return (
            (sync.get("revision"), sync.get("status")) == (revision, "Synced")
            and operation.get("syncResult", {}).get("revision") == revision
            and operation["phase"] == "Succeeded"
            and status["health"]["status"] == "Healthy"
        )

    eventually(
        lambda: support.status(stack, "application", APPLICATION, namespace=NAMESPACE),
        is_synced,
        seconds=SECONDS,
        what=f"the sync of the commit {message!r}",
    )


def _config_maps(stack: Stack) -> set[str]:
    return set(names(stack.cluster.get("configmaps", namespace=APPLICATION)["items"])) - {"kube-root-ca.crt"}
