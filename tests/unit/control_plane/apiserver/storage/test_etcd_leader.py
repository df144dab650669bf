"""When the API server moves etcd's leadership."""

import pytest

from control_plane.apiserver.storage.etcd_leader import Probe, choose_successor


@pytest.mark.parametrize(
    ("responses", "member_count", "successor"),
    [
        pytest.param([(3, 1, 0.01), (2, 1, 0.02)], 3, 2, id="congested-leader"),
        pytest.param([(1, 1, 0.01), (2, 1, 0.01)], 3, None, id="congested-follower"),
        pytest.param([(2, 1, 0.01)], 3, None, id="own-link-is-congested"),
        pytest.param([(2, 1, 0.25), (3, 1, 0.25)], 3, None, id="busy-event-loop"),
        pytest.param([(2, 1, 0.01), (3, 1, 0.01), (1, 1, 0.2)], 3, None, id="distant-leader"),
        pytest.param([(2, 1, 0.01), (2, 1, 0.01)], 3, None, id="one-member-listed-twice"),
        pytest.param([(2, 1, 0.01), (3, 1, 0.01)], 5, None, id="two-of-five-are-down"),
        pytest.param([(2, 1, 0.01), (3, 2, 0.01)], 3, None, id="being-replaced"),
        pytest.param([(2, 0, 0.01), (3, 0, 0.01)], 3, None, id="election"),
        pytest.param([], 3, None, id="no-response"),
    ],
)
def test_only_a_slow_leader_of_a_quick_majority_is_replaced(responses, member_count, successor):
    assert choose_successor([Probe(*response) for response in responses], member_count) == successor
