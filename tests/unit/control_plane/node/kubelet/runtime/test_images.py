"""Image pull policies, credentials and back-off."""

import asyncio
import base64
import json
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from control_plane.component_base.kubelet_configuration import PullPolicy
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri.client import RuntimeCallError
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import (
    config_errors,
    credential_verification,
    image_pulls,
    image_volumes,
    pull_records,
    registry_credentials,
)
from control_plane.node.kubelet.volumes.manager import MountedVolume

type Make = Callable[..., image_pulls.ImageManager]
POD = {"metadata": {"name": "p", "namespace": "n", "uid": "u"}}


class Registry:
    """A fake image service with its present images, pullable images and received credentials."""

    def __init__(self, local_images: set[str], remote: set[str]) -> None:
        self.present = local_images
        self.remote = remote
        self.logins: list[str] = []
        self.node_logins: dict[str, Any] = {}

    async def provider_credentials(
        self, pod: object, image: str
    ) -> list[registry_credentials.RegistryCredentials]:
        return registry_credentials.read({"provided.example": {"username": "program"}})

    async def image_status(self, image: str) -> cri.Image | None:
        return cri.Image(id="sha256:1", size=5) if image in self.present else None

    async def pull_image(self, image: str, auth: cri.AuthConfig | None, sandbox: object) -> str:
        self.logins.append(auth.username if auth is not None else "")
        if image not in self.remote:
            raise RuntimeCallError("PullImage", "NOT_FOUND", "no such image")
        self.present.add(image)
        return "sha256:1"


@pytest.fixture
def make(tmp_path: Path) -> Make:
    """A kubelet's image manager; ``policy`` is its imagePullCredentialsVerificationPolicy."""

    def manager(
        registry: Registry,
        clock: FakeClock,
        policy: PullPolicy = "NeverVerifyPreloadedImages",
        **options: bool,
    ) -> image_pulls.ImageManager:
        records = pull_records.PullRecords(
            str(tmp_path), clock, credential_verification.build_verifier(policy, ())
        )
        keyring = registry_credentials.Keyring(
            lambda: registry_credentials.read(registry.node_logins), registry.provider_credentials
        )
        return image_pulls.ImageManager(registry, clock, keyring, records, **options)  # type: ignore[arg-type]

    return manager


async def ensure_image(
    manager: image_pulls.ImageManager, container: dict[str, Any], *secrets: Any
) -> list[str]:
    """Reasons of the recorded events."""
    reasons: list[str] = []
    await manager.ensure(POD, container, secrets, None, lambda _, reason, __: reasons.append(reason))
    return reasons


@pytest.mark.parametrize(
    ("image", "tagged", "policy"),
    [
        ("busybox", "busybox:latest", "Always"),
        ("localhost:5000/a", "localhost:5000/a:latest", "Always"),
        ("a/b:1", "a/b:1", "IfNotPresent"),
        ("a@sha256:" + "0" * 64, "a@sha256:" + "0" * 64, "IfNotPresent"),
    ],
)
def test_default_pull_policy_depends_on_image_tag(image: str, tagged: str, policy: str) -> None:
    assert image_pulls.with_default_tag(image) == tagged
    assert image_pulls.effective_pull_policy({"image": image}) == policy


def test_invalid_reference_gives_invalid_image_name() -> None:
    with pytest.raises(image_pulls.ImageError) as caught:
        image_pulls.with_default_tag("no spaces:here")
    assert caught.value.reason == "InvalidImageName"


async def test_present_image_is_not_pulled(make: Make) -> None:
    registry = Registry({"a:1"}, set())
    assert await ensure_image(make(registry, FakeClock()), {"image": "a:1"}) == ["Pulled"]
    assert registry.logins == []


async def test_pull_policy_always_pulls_present_image(make: Make) -> None:
    manager = make(Registry({"a:1"}, {"a:1"}), FakeClock())
    assert await ensure_image(manager, {"image": "a:1", "imagePullPolicy": "Always"}) == ["Pulling", "Pulled"]


async def test_pull_policy_never_fails_for_missing_image(make: Make) -> None:
    manager = make(Registry(set(), {"a:1"}), FakeClock())
    with pytest.raises(image_pulls.ImageError) as caught:
        await ensure_image(manager, {"image": "a:1", "imagePullPolicy": "Never"})
    assert caught.value.reason == "ErrImageNeverPull"


async def test_failed_image_pull_is_retried_after_backoff(make: Make) -> None:
    clock, registry = FakeClock(), Registry(set(), set())
    manager = make(registry, clock)
    reasons = []
    for _ in range(2):
        with pytest.raises(image_pulls.ImageError) as caught:
            await ensure_image(manager, {"image": "a:1"})
        reasons.append(caught.value.reason)
    assert reasons == ["ErrImagePull", "ImagePullBackOff"]
    registry.remote.add("a:1")
    await clock.advance(10)
    assert await ensure_image(manager, {"image": "a:1"}) == ["Pulling", "Pulled"]


def secret(
    name: str, user_password: str, registry: str = "registry.example", uid: str = ""
) -> dict[str, Any]:
    document = {"auths": {registry: {"auth": base64.b64encode(user_password.encode()).decode()}}}
    return {
        "metadata": {"name": name, "namespace": "n", "uid": uid or f"uid-of-{name}"},
        "data": {".dockerconfigjson": base64.b64encode(json.dumps(document).encode()).decode()},
    }


async def test_pod_pull_secret_takes_precedence_over_node_credentials(make: Make) -> None:
    registry = Registry(set(), {"registry.example/a:1", "other.example/b:1", "provided.example/a:1", "c:1"})
    registry.node_logins = {"registry.example": {"username": "node"}, "other.example": {"username": "node"}}
    manager = make(registry, FakeClock())
    for image in ("registry.example/a:1", "other.example/b:1", "provided.example/a:1", "c:1"):
        await ensure_image(manager, {"image": image}, secret("s", "pod:pw"))
    assert registry.logins == ["pod", "node", "program", ""]


# ---- images that are on the node
PRIVATE = "registry.example/a:1"


@pytest.mark.parametrize(
    ("secrets", "reasons"),
    [
        pytest.param([secret("first", "me:pw")], ["Pulled"], id="the-same-secret"),
        pytest.param([secret("copy", "me:pw")], ["Pulled"], id="the-same-login-in-another-secret"),
        pytest.param([secret("first", "me:new")], ["Pulled"], id="the-secret-has-a-new-login"),
        pytest.param([secret("first", "you:pw", uid="2")], ["Pulling", "Pulled"], id="another-secret"),
        pytest.param([], ["Pulling", "Pulled"], id="no-secret"),
    ],
)
async def test_cached_private_image_requires_matching_pull_secret(
    make: Make, secrets: list[Any], reasons: list[str]
) -> None:
    registry = Registry(set(), {PRIVATE})
    await ensure_image(make(registry, FakeClock()), {"image": PRIVATE}, secret("first", "me:pw"))
    restarted = make(registry, FakeClock())
    assert await ensure_image(restarted, {"image": PRIVATE}, *secrets) == reasons
    assert await ensure_image(make(registry, FakeClock(), "NeverVerify"), {"image": PRIVATE}) == ["Pulled"]


async def test_cached_private_image_is_unavailable_without_secret_if_never_pull(make: Make) -> None:
    manager = make(Registry(set(), {PRIVATE}), FakeClock())
    await ensure_image(manager, {"image": PRIVATE}, secret("first", "me:pw"))
    with pytest.raises(image_pulls.ImageError, match="is not present with pull policy of Never"):
        await ensure_image(manager, {"image": PRIVATE, "imagePullPolicy": "Never"})


async def test_image_pulled_without_pod_secret_is_usable_by_all_pods(make: Make) -> None:
    registry = Registry(set(), {PRIVATE, "c:1"})
    registry.node_logins = {"registry.example": {"username": "node"}}
    manager = make(registry, FakeClock())
    for image in (PRIVATE, "c:1"):
        await ensure_image(manager, {"image": image})
        assert await ensure_image(manager, {"image": image}, secret("first", "me:pw")) == ["Pulled"]


async def test_preloaded_image_is_usable_unless_policy_is_always_verify(make: Make) -> None:
    registry = Registry({PRIVATE}, {PRIVATE})
    assert await ensure_image(make(registry, FakeClock()), {"image": PRIVATE}) == ["Pulled"]
    strict = make(registry, FakeClock(), "AlwaysVerify")
    assert await ensure_image(strict, {"image": PRIVATE}) == ["Pulling", "Pulled"]


async def test_pushed_image_needs_no_registry_after_a_pull_under_another_name(make: Make) -> None:
    class NamingRegistry(Registry):
        async def image_status(self, image: str) -> cri.Image | None:
            return cri.Image(id="sha256:1", repo_tags=self.present) if image in self.present else None

    registry = NamingRegistry({"localhost/app:1"}, {PRIVATE})
    await ensure_image(make(registry, FakeClock()), {"image": PRIVATE})
    assert await ensure_image(make(registry, FakeClock()), {"image": "localhost/app:1"}) == ["Pulled"]


async def cancel_a_pull(make: Make, **options: bool) -> tuple[Registry, image_pulls.ImageManager]:
    is_pulling = asyncio.Event()

    class SilentRegistry(Registry):
        async def pull_image(self, image: str, auth: cri.AuthConfig | None, sandbox: object) -> str:
            is_pulling.set()
            return await asyncio.Future[str]()

        async def image_status(self, image: str) -> cri.Image | None:
            is_found = self.present and image in (PRIVATE, "sha256:1")
            return cri.Image(id="sha256:1", repo_tags=[PRIVATE]) if is_found else None

    registry = SilentRegistry(set(), set())
    manager = make(registry, FakeClock(), **options)
    pulling = asyncio.create_task(ensure_image(manager, {"image": PRIVATE}))
    await is_pulling.wait()
    pulling.cancel()
    await asyncio.wait([pulling])
    return registry, manager


@pytest.mark.parametrize("image", [PRIVATE, "sha256:1"])
async def test_image_stays_private_if_the_runtime_finishes_a_deleted_pods_pull(
    make: Make, image: str
) -> None:
    registry, manager = await cancel_a_pull(make)
    manager.forget("u")
    registry.present.add(PRIVATE)
    with pytest.raises(image_pulls.ImageError, match="not present"):
        await ensure_image(manager, {"image": image, "imagePullPolicy": "Never"})


async def test_pushed_image_is_usable_after_a_pod_was_deleted_while_pulling_it(make: Make) -> None:
    registry, manager = await cancel_a_pull(make, runtime_cancels_pulls=True)
    container = {"image": PRIVATE, "imagePullPolicy": "Never"}
    registry.present.add(PRIVATE)
    # A kubelet that exits cancels its pulls too, and the runtime may finish them.
    with pytest.raises(image_pulls.ImageError):
        await ensure_image(make(registry, FakeClock()), container)
    manager.forget("u")
    assert await ensure_image(manager, container) == ["Pulled"]


# ---- images as volumes


async def test_image_volumes_mounted_by_container_are_pulled(make: Make) -> None:
    registry = Registry(set(), {"data:1"})
    volumes = {
        "data": MountedVolume(path="", image={"reference": "data:1", "pullPolicy": "Always"}),
        "unused": MountedVolume(path="", image={"reference": "none:1"}),
        "folder": MountedVolume(path="/folder"),
    }
    container = {"volumeMounts": [{"name": "data"}, {"name": "folder"}]}
    pulled = await image_volumes.pull_image_volumes(
        make(registry, FakeClock()), POD, container, volumes, (), cri.PodSandboxConfig(), "", lambda *_: None
    )
    assert pulled == {"data": cri.ImageSpec(image="sha256:1", user_specified_image="data:1")}


@pytest.mark.parametrize(
    ("runtime", "sub_path", "problem"),
    [
        ("containerd://v2.1.4", "", None),
        ("containerd://2.2.0", "etc", None),
        ("cri-o://1.31.0", "", None),
        ("other://0.1", "etc", None),
        (
            "containerd://1.6.20~ds1",
            "",
            "image volumes are not supported by the container runtime containerd 1.6.20~ds1, 2.1 or newer",
        ),
        ("containerd://v2.1.4", "etc", "subPath of image volumes is not supported by the container runtime"),
    ],
)
def test_image_volume_is_rejected_if_runtime_lacks_support(
    runtime: str, sub_path: str, problem: str | None
) -> None:
    image = cri.ImageSpec(image="sha256:1")
    with pytest.raises(config_errors.ContainerConfigError, match=problem) if problem else nullcontext():
        mount = image_volumes.build_mount({"mountPath": "/data"}, image, sub_path, runtime)
        assert mount == cri.Mount(container_path="/data", image=image, image_sub_path=sub_path, readonly=True)
