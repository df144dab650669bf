"""The defaults of a PodCertificateRequest."""

import pytest

from control_plane.api import scheme
from control_plane.apiserver.registry import strategies


@pytest.mark.parametrize(("spec", "seconds"), [({}, 86400), ({"maxExpirationSeconds": 3600}, 3600)])
def test_pod_certificate_request_expires_within_a_day_by_default(spec, seconds):
    resource = next(item for item in scheme.RESOURCES if item.resource == "podcertificaterequests")
    request = {"spec": dict(spec)}
    strategies.defaulter_for(resource)(request)
    assert request["spec"]["maxExpirationSeconds"] == seconds
