"""The table of cloud providers, and the tags and images that each accepts."""

import importlib.util
import tomllib
import typing
from pathlib import Path

import pytest

import kubeforge.pulumi
from control_plane.cloud_controller_manager import providers as managers
from kubeforge.config import cloud, providers
from kubeforge.config.providers import azure

ROOT = Path(__file__).parents[4]


def test_provider_names_and_components_match_cloud_table() -> None:
    assert typing.get_args(providers.Name) == tuple(providers.CLOUDS)
    assert sorted(entry.component for entry in providers.CLOUDS.values()) == kubeforge.pulumi.__all__


@pytest.mark.parametrize("name", providers.CLOUDS)
def test_each_cloud_has_extra_controller_and_example(name: str) -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert extras[name][0].startswith(f"{providers.CLOUDS[name].distribution}==")
    assert f"node-{name}" in extras
    assert importlib.util.find_spec(f"kubeforge.pulumi.{name}.stack")
    assert name in managers.NAMES
    assert (ROOT / f"examples/pulumi-{name}/__main__.py").exists()


@pytest.mark.parametrize(
    ("provider", "key", "value", "taken"),
    [
        pytest.param("gcp", "team", "one-2_3", True, id="gcp"),
        pytest.param("gcp", "team", "", True, id="gcp-empty"),
        pytest.param("gcp", "Team", "one", False, id="gcp-upper-key"),
        pytest.param("gcp", "2nd", "one", False, id="gcp-digit-first"),
        pytest.param("gcp", "team", "One", False, id="gcp-upper-value"),
        pytest.param("gcp", "team", "a" * 64, False, id="gcp-long-value"),
        pytest.param("azure", "Cost center", "A/B", True, id="azure"),
        pytest.param("azure", "a/b", "c", False, id="azure-slash"),
        pytest.param("azure", "a", "b" * 257, False, id="azure-long-value"),
        pytest.param("aws", "example.com/team", "One", True, id="aws"),
        pytest.param("aws", "AWS:team", "one", False, id="aws-reserved"),
        pytest.param("aws", "", "one", False, id="aws-empty-key"),
    ],
)
def test_cloud_tags_are_accepted_or_rejected_with_reason(
    provider: str, key: str, value: str, taken: bool
) -> None:
    settings = cloud.CloudSettings(tags={"fine": "too", key: value})
    if taken:
        providers.CLOUDS[provider].check_tags(settings)
        return
    with pytest.raises(ValueError, match=f"^tag {key}={value}: "):
        providers.CLOUDS[provider].check_tags(settings)


@pytest.mark.parametrize(
    ("image", "fields"),
    [
        pytest.param(
            "Canonical:ubuntu:24_04:latest",
            {"publisher": "Canonical", "offer": "ubuntu", "sku": "24_04", "version": "latest"},
            id="urn",
        ),
        pytest.param("/subscriptions/1/images/own", {"id": "/subscriptions/1/images/own"}, id="identifier"),
        pytest.param(
            "/CommunityGalleries/a/Images/b",
            {"community_gallery_image_id": "/CommunityGalleries/a/Images/b"},
            id="community",
        ),
        pytest.param(
            "/sharedGalleries/a/images/b",
            {"shared_gallery_image_id": "/sharedGalleries/a/images/b"},
            id="shared",
        ),
    ],
)
def test_azure_image_is_four_part_urn_or_resource_id(image: str, fields: dict[str, str]) -> None:
    assert azure.image_reference(image) == fields


@pytest.mark.parametrize("image", ["debian", "debian:12", "a:b:c:", "a:b:c:d:e", "images/own"])
def test_invalid_azure_image_is_rejected(image: str) -> None:
    with pytest.raises(ValueError, match=rf"^image {image}: expected publisher:offer:sku:version"):
        azure.image_reference(image)
