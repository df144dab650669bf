"""Node-local volumes: where they are enabled, and in which directories."""

import msgspec
import pytest

from kubeforge.config import node_storage


@pytest.mark.parametrize(
    ("enabled", "provider", "on"),
    [
        (None, "none", True),
        (None, "local", True),
        (None, "aws", False),
        (True, "aws", True),
        (False, "none", False),
    ],
)
def test_node_storage_is_off_by_default_in_clouds(enabled: bool | None, provider: str, on: bool) -> None:
    assert node_storage.is_enabled(node_storage.NodeStorageSettings(enabled=enabled), provider) is on


@pytest.mark.parametrize("path", ["/", "/srv", "volumes", "/srv/../etc", "/srv/volumes/", "/srv/a b"])
def test_shared_system_directory_is_rejected_as_node_storage_path(path: str) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"path": path}, node_storage.NodeStorageSettings)


@pytest.mark.parametrize("path", ["/srv/volumes", "/var/lib/kubeforge/volumes", "/mnt/disk-1/k8s.d"])
def test_dedicated_directory_is_accepted_as_node_storage_path(path: str) -> None:
    assert msgspec.convert({"path": path}, node_storage.NodeStorageSettings).path == path


def test_local_path_class_overcommits_unless_that_is_turned_off() -> None:
    assert not node_storage.NodeStorageSettings().is_overcommitted
    assert node_storage.NodeStorageSettings(classes=("local-path",)).is_overcommitted
    assert not node_storage.NodeStorageSettings(classes=("local-path",), overcommit=False).is_overcommitted
