"""Nodes whose machines do not belong to the cloud."""

import pytest

from control_plane.cloud_controller_manager import interface


@pytest.mark.parametrize(
    ("cloud", "provider_id", "foreign"),
    [
        ("aws", "aws:///eu-central-1a/i-1", False),
        ("gcp", "gce://mine/europe-west3-a/w1", False),
        ("azure", "azure:///subscriptions/1/w1", False),
        ("aws", "", False),
        ("aws", "i-1", False),
        ("aws", "kubeforge://prod/w1", True),
        ("gcp", "aws:///eu-central-1a/i-1", True),
    ],
)
def test_provider_id_identifies_nodes_outside_cloud(cloud: str, provider_id: str, foreign: bool) -> None:
    assert interface.has_foreign_provider_id({"spec": {"providerID": provider_id}}, cloud) is foreign
