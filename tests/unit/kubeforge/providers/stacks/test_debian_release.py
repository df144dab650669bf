"""Which Debian release a cloud cluster's new machines get."""

from pathlib import Path

import msgspec
import pytest

from kubeforge.config import cloud
from kubeforge.providers import interface
from kubeforge.providers.stacks import provider

_EARLIER = {"machines": [], "api_host": "api", "ssh_user": "admin"}


@pytest.mark.parametrize(
    ("outputs", "setting", "release"),
    [
        pytest.param(None, None, 13, id="new"),
        pytest.param(None, 12, 12, id="new-with-setting"),
        pytest.param(_EARLIER, None, 12, id="created-by-an-earlier-release"),
        pytest.param(_EARLIER, 13, 13, id="changed"),
        pytest.param(_EARLIER | {"debian_release": 13}, None, 13, id="second-run"),
    ],
)
def test_only_new_clusters_default_to_debian_13(
    tmp_path: Path, outputs: dict | None, setting: int | None, release: int
) -> None:
    cloud_settings = cloud.CloudSettings(region="eu-central-1", debian_release=setting)
    stack = provider.StackProvider(
        interface.ProvisionSettings(
            cluster_name="prod", state_dir=tmp_path, provider="aws", cloud=cloud_settings
        )
    )
    assert (
        stack._pinned_settings(msgspec.convert(outputs, cloud.CloudOutputs | None)).effective_debian_release
        == release
    )
