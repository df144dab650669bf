"""Finding the images that objects name."""

from typing import Any

import pytest

from kubeforge.images import mentions

_DIGEST = "sha256:" + "a" * 64


def _pod(name: str = "p", **container: Any) -> dict[str, Any]:
    spec = {"containers": [{"name": "c", **container}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


@pytest.mark.parametrize(
    ("obj", "images"),
    [
        (_pod(image="nginx:1"), ["docker.io/library/nginx:1"]),
        (_pod(image=f"a.example/b:1@{_DIGEST}"), [f"a.example/b@{_DIGEST}"]),
        ({"spec": {"jobTemplate": {"initContainers": [{"image": "a.example/b:1"}]}}}, ["a.example/b:1"]),
        ({"spec": {"volumes": [{"image": {"reference": "a.example/b:1"}}]}}, ["a.example/b:1"]),
        (
            _pod(args=["--reloader=a.example/b:v1", "--helper-image", "c/d:x"]),
            ["a.example/b:v1", "docker.io/c/d:x"],
        ),
        (_pod(env=[{"name": "RELATED_IMAGE_DB", "value": "db:stable"}]), ["docker.io/library/db:stable"]),
        (
            _pod(env=[{"name": "X", "value": "a.example:5000/b:1,a.example/c:2"}]),
            ["a.example:5000/b:1", "a.example/c:2"],
        ),
        ({"kind": "Cluster", "spec": {"imageName": "a.example/db:17"}}, ["a.example/db:17"]),
        ({"spec": {"image": {"registry": "a.example", "repository": "b", "tag": 1}}}, ["a.example/b:1"]),
        ({"data": {"pod.yaml": "spec:\n  image: 'busybox:1'\n"}}, ["docker.io/library/busybox:1"]),
        (_pod(args=["--url=https://a.example/b:1", "--peer=db.example:5432", "--volume=/a/b:1"]), []),
        (_pod(args=["--taint=node-role.kubernetes.io/master:NoSchedule", "--image-service=cache:80"]), []),
        (_pod(args=["--base-image=a.example/untagged"], image="auto"), []),
        ({"kind": "Secret", "stringData": {"image": "a.example/b:1"}}, []),
        ({"kind": "CustomResourceDefinition", "spec": {"description": "such as a.example/b:1"}}, []),
    ],
)
def test_images_are_found_where_manifests_name_them(obj: Any, images: list[str]) -> None:
    assert [mention.image for mention in mentions.find(obj) if mention.is_complete] == images


@pytest.mark.parametrize(
    ("image", "policy", "always"),
    [
        ("a:1", "Always", True),
        ("a:1", None, False),
        ("a", None, True),
        ("a:latest", None, True),
        ("a:latest", "IfNotPresent", False),
        (f"a@{_DIGEST}", None, False),
    ],
)
def test_pull_policy_has_the_api_servers_default(image: str, policy: str | None, always: bool) -> None:
    [mention] = mentions.find(_pod(image=image, imagePullPolicy=policy))
    assert mention.always_pulls is always
