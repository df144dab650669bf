"""Where Pulumi programs import the components from."""

import importlib

import pytest

import kubeforge.pulumi


@pytest.mark.parametrize(
    ("cloud", "name"), [("aws", "AwsCluster"), ("gcp", "GcpCluster"), ("azure", "AzureCluster")]
)
def test_each_component_is_importable_by_the_name_in_the_manual(cloud: str, name: str) -> None:
    module = importlib.import_module(f"kubeforge.pulumi.{cloud}.cluster")
    assert getattr(module, name) is getattr(kubeforge.pulumi, name)
