"""Image pull records: upstream's files and how they are handled."""

import hashlib
import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import credential_verification, pull_records, registry_credentials

IMAGE, ID = "registry.example/a:1", "sha256:1"
LOGIN = registry_credentials.RegistryCredentials(
    place="x", username="me", origin=registry_credentials.Origin("Secret", "1", "n", "s")
)


async def no_credentials() -> Sequence[registry_credentials.RegistryCredentials]:
    return ()


def records(directory: Path, clock: FakeClock | None = None) -> pull_records.PullRecords:
    verify = credential_verification.build_verifier("NeverVerifyPreloadedImages", ())
    return pull_records.PullRecords(str(directory), clock or FakeClock(), verify)


def record_path(directory: Path, kind: str, key: str) -> Path:
    return directory / "image_manager" / kind / f"sha256-{hashlib.sha256(key.encode()).hexdigest()}"


def test_pull_records_use_upstream_file_format(tmp_path: Path) -> None:
    store = records(tmp_path)
    store.record_pull_intent(IMAGE)
    intent = record_path(tmp_path, "pulling", IMAGE)
    version = '"apiVersion":"kubelet.config.k8s.io/v1beta1"'
    assert intent.read_text() == f'{{"kind":"ImagePullIntent",{version},"image":"{IMAGE}"}}\n'
    store.record_pull_result(IMAGE, ID, LOGIN)
    assert not intent.exists()
    written = json.loads(record_path(tmp_path, "pulled", ID).read_text())
    assert written.pop("lastUpdatedTime").endswith("Z")
    secret = {"uid": "1", "namespace": "n", "name": "s", "credentialHash": LOGIN.credential_hash}
    assert written == {
        "kind": "ImagePulledRecord",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "imageRef": ID,
        "credentialMapping": {"registry.example/a": {"kubernetesSecrets": [secret]}},
    }
    store.record_pull_intent(IMAGE)
    store.record_pull_result(IMAGE, ID)
    written = json.loads(record_path(tmp_path, "pulled", ID).read_text())
    assert written["credentialMapping"] == {"registry.example/a": {"nodePodsAccessible": True}}


async def test_interrupted_pull_does_not_make_image_accessible_to_all(tmp_path: Path) -> None:
    records(tmp_path).record_pull_intent("busybox")
    restarted = records(tmp_path)
    assert not await restarted.can_use_image("busybox", ID, no_credentials)

    async def images() -> Sequence[cri.Image]:
        return [cri.Image(id=ID, repo_tags=["docker.io/library/busybox:latest"])]

    await restarted.recover_intents(images)
    assert not record_path(tmp_path, "pulling", "busybox").exists()
    assert "credentialMapping" not in json.loads(record_path(tmp_path, "pulled", ID).read_text())
    assert not await restarted.can_use_image("busybox", ID, no_credentials)


async def test_unreadable_pull_record_denies_image_access(tmp_path: Path) -> None:
    store = records(tmp_path)
    assert await store.can_use_image(IMAGE, ID, no_credentials)
    store.record_pull_intent(IMAGE)
    store.record_pull_result(IMAGE, ID)
    assert await store.can_use_image(IMAGE, ID, no_credentials)
    assert not await store.can_use_image("other.example/a:1", ID, no_credentials)
    record_path(tmp_path, "pulled", ID).write_text('{"kind":"ImagePulledRecord"')
    assert not await store.can_use_image(IMAGE, ID, no_credentials)


async def test_pull_records_are_pruned_with_their_images(tmp_path: Path) -> None:
    clock = FakeClock()
    store = records(tmp_path, clock)
    for reference in ("gone", "kept"):
        store.record_pull_intent(IMAGE)
        store.record_pull_result(IMAGE, reference)
    await clock.advance(60)
    store.record_pull_intent(IMAGE)
    store.record_pull_result(IMAGE, "new")
    store.prune({"kept"}, clock.now())
    exists = [record_path(tmp_path, "pulled", key).exists() for key in ("gone", "kept", "new")]
    assert exists == [False, True, True]


@pytest.mark.parametrize(
    ("pattern", "listed"),
    [
        ("registry.example/a", True),
        ("registry.example/*", True),
        ("registry.example/b", False),
        ("example/*", False),
    ],
)
def test_allowlisted_images_skip_credential_verification(pattern: str, listed: bool) -> None:
    verify = credential_verification.build_verifier("NeverVerifyAllowlistedImages", [pattern])
    assert verify(IMAGE, True) is not listed
    assert verify(IMAGE, False) is not listed


@pytest.mark.parametrize(
    ("pattern", "image", "listed"),
    [
        ("alpine", "alpine:3", True),
        ("team/app", "team/app@sha256:" + "0" * 64, True),
        ("team/*", "team/app:1", True),
        ("docker.io/library/alpine", "alpine", True),
        ("alpine", "registry.example/alpine", False),
    ],
)
def test_allowlist_matches_short_image_names(pattern: str, image: str, listed: bool) -> None:
    assert not credential_verification.allowlist_entry_error(pattern)
    verify = credential_verification.build_verifier("NeverVerifyAllowlistedImages", [pattern])
    assert verify(image, False) is not listed


@pytest.mark.parametrize(
    "pattern", ["", "*", "/*", "a.example/*/b", "a.example/b*", "a.example/b:1", "a.example/", " a.example/b"]
)
def test_invalid_allowlist_pattern_is_rejected(pattern: str) -> None:
    assert credential_verification.allowlist_entry_error(pattern)
    assert not credential_verification.allowlist_entry_error("a.example/b")


async def test_upstreams_record_of_a_short_image_name_is_honored(tmp_path: Path) -> None:
    store = records(tmp_path)
    store.record_pull_intent("busybox")
    store.record_pull_result("busybox", ID)
    path = record_path(tmp_path, "pulled", ID)
    path.write_text(path.read_text().replace("docker.io/library/", ""))
    assert await store.can_use_image("busybox:1", ID, no_credentials)


PUSHED = "docker.io/shop/app:1"
NAMES = (IMAGE, "registry.example/a@sha256:2", PUSHED)


def pull(store: pull_records.PullRecords, image: str = IMAGE) -> None:
    store.record_pull_intent(image)
    store.record_pull_result(image, ID, LOGIN)


async def test_preloaded_name_stays_usable_after_a_pull_under_another_name(tmp_path: Path) -> None:
    pull(records(tmp_path))
    restarted = records(tmp_path)
    assert await restarted.can_use_image("shop/app:1", ID, no_credentials, NAMES)
    for private in (IMAGE, "registry.example/a@sha256:2", ID, "other.example/a:1"):
        assert not await restarted.can_use_image(private, ID, no_credentials, NAMES)
    verify = credential_verification.build_verifier("AlwaysVerify", ())
    strict = pull_records.PullRecords(str(tmp_path), FakeClock(), verify)
    assert not await strict.can_use_image(PUSHED, ID, no_credentials, NAMES)


async def test_name_that_is_being_pulled_is_not_preloaded_in_any_spelling(tmp_path: Path) -> None:
    store = records(tmp_path)
    pull(store)
    store.record_pull_intent("shop/app:1")
    assert not await store.can_use_image(PUSHED, ID, no_credentials, NAMES)

    async def images() -> Sequence[cri.Image]:
        return [cri.Image(id=ID, repo_tags=NAMES)]

    restarted = records(tmp_path)
    await restarted.recover_intents(images)
    assert not await restarted.can_use_image(PUSHED, ID, no_credentials, NAMES)


async def test_short_name_that_the_runtime_resolved_elsewhere_protects_all_names(tmp_path: Path) -> None:
    """CRI-O looks for a short name in its search registries."""
    store = records(tmp_path)
    pull(store, "a:1")
    assert not await store.can_use_image(IMAGE, ID, no_credentials, (IMAGE,))


async def test_name_in_upstreams_spelling_is_not_preloaded(tmp_path: Path) -> None:
    store = records(tmp_path)
    pull(store, "shop/app:1")
    path = record_path(tmp_path, "pulled", ID)
    path.write_text(path.read_text().replace("docker.io/", ""))
    assert not await store.can_use_image(PUSHED, ID, no_credentials, NAMES)


@pytest.mark.parametrize("is_damaged", [True, False])
async def test_record_of_unknown_pulls_protects_all_names_after_another_pull(
    tmp_path: Path, is_damaged: bool
) -> None:
    store = records(tmp_path)
    pull(store, PUSHED)
    path = record_path(tmp_path, "pulled", ID)
    path.write_text(
        "{" if is_damaged else json.dumps(json.loads(path.read_text()) | {"credentialMapping": {}})
    )
    assert not await store.can_use_image(PUSHED, ID, no_credentials, NAMES)
    pull(store)
    assert not await store.can_use_image(PUSHED, ID, no_credentials, NAMES)
