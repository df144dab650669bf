"""Where Pulumi programs import the components from."""

import importlib

import pytest

import kubeforge.pulumi


@pytest.mark.parametrize(
    ("cloud", "name"), [("aws", "AwsCluster"), ("gcp", "GcpCluster"), ("azure", "AzureCluster")]
)
def test_pulumi_components_are_importable_from_legacy_modules(cloud: str, name: str) -> None:
    module = importlib.import_module(f"kubeforge.pulumi.{cloud}")
    assert getattr(module, name) is getattr(kubeforge.pulumi, name)
