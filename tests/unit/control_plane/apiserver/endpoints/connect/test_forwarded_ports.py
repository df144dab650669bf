"""Which ports a port-forward client without SPDY requests."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.endpoints.connect import port_forward


def test_port_forward_accepts_repeated_and_comma_separated_ports() -> None:
    assert port_forward.parse_ports(["80,443", "65535"]) == (80, 443, 65535)


@pytest.mark.parametrize("port", ["0", "65536", "-1", "http", "9" * 5000])
def test_port_forward_with_invalid_port_returns_400(port: str) -> None:
    with pytest.raises(StatusError) as raised:
        port_forward.parse_ports([port])
    assert raised.value.code == 400
