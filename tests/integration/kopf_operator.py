"""A small operator: each CronTab gets a ConfigMap with the same name that records its image."""

from typing import Any

import kopf
from kubernetes import client, config

config.load_kube_config()


@kopf.on.create("kopf.example.com", "v1", "crontabs")
def made(name: str, spec: Any, **_: Any) -> dict[str, str]:
    body = client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name), data={"image": spec["image"]})
    client.CoreV1Api().create_namespaced_config_map("default", body)
    return {"image": spec["image"]}


@kopf.on.field("kopf.example.com", "v1", "crontabs", field="spec.image")
def changed(name: str, old: Any, new: str, **_: Any) -> None:
    if old is not None:
        client.CoreV1Api().patch_namespaced_config_map(name, "default", {"data": {"image": new}})


@kopf.on.delete("kopf.example.com", "v1", "crontabs")
def removed(name: str, **_: Any) -> None:
    client.CoreV1Api().patch_namespaced_config_map(name, "default", {"data": {"clean": "yes"}})
