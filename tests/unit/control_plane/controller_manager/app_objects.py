"""Builds Deployments, DaemonSets and StatefulSets, and the objects that they own."""

from typing import Any

from control_plane.api.meta import Object
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload import pod_template_hash


def daemon_set(surge: int | str = 0, unavailable: int | str = 1, **spec: Any) -> Object:
    rolling = {"maxSurge": surge, "maxUnavailable": unavailable}
    return {
        "metadata": {"name": "ds", "namespace": "ns", "uid": "ds", "generation": 1},
        "spec": {
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
        },
    }


def node(name: str, *taints: tuple[str, str], **labels: str) -> Object:
    spec = {"taints": [{"key": key, "effect": effect} for key, effect in taints]}
    return {"metadata": {"name": name, "labels": labels}, "spec": spec}


def stateful_set(replicas: int = 3, **spec: Any) -> Object:
    return {
        "metadata": {"name": "db", "namespace": "ns", "uid": "db", "generation": 1},
        "spec": {
            "replicas": replicas,
            "serviceName": "svc",
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"image": "new"}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"x": 1}}],
            **spec,
        },
    }


def revision(name: str, image: str) -> Object:
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"image": image}]}}
    return {"metadata": {"name": name}, "data": {"spec": {"template": {**template, "$patch": "replace"}}}}


def deployment(replicas: int = 10, surge: int | str = "25%", unavailable: int | str = "25%") -> Object:
    strategy = {
        "type": "RollingUpdate",
        "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable},
    }
    return {
        "metadata": {"name": "web", "uid": "d", "generation": 1},
        "spec": {"replicas": replicas, "strategy": strategy, "template": template("a")},
    }


def template(image: str, **labels: str) -> Object:
    return {"metadata": {"labels": {"app": "web", **labels}}, "spec": {"containers": [{"image": image}]}}


def replica_set(
    uid: str, replicas: int, image: str = "a", maximum: int | None = None, age: int = 0
) -> Object:
    annotations = {} if maximum is None else {rolling.MAX_REPLICAS: str(maximum)}
    return {
        "metadata": {
            "name": uid,
            "uid": uid,
            "annotations": annotations,
            "creationTimestamp": f"2026-01-01T00:00:{age:02}Z",
        },
        "spec": {"replicas": replicas, "template": template(image, **{pod_template_hash.HASH_LABEL: uid})},
        "status": {},
    }
