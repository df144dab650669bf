"""What `plan` says when all of a workload's ready pods restart."""

import pytest

from kubeforge.effects import assessment
from kubeforge.effects.pods import Fate

ALL_AT_ONCE = "it is unavailable for a while, because all its ready pods stop at once"
ONLY_POD = "it is unavailable until its only ready pod is back"


@pytest.mark.parametrize(
    ("action", "nodes", "warning", "needs_consent"),
    [
        ("drain", "a", ONLY_POD, False),
        ("reboot", "a", ONLY_POD, False),
        ("update", "a", "", False),
        ("drain", "aa", "", False),
        ("expel", "ab", ALL_AT_ONCE, True),
        ("reboot", "aa", ALL_AT_ONCE, False),
        ("reboot", "ab", "", False),
    ],
)
def test_warning_depends_on_how_and_where_the_ready_pods_stop(action, nodes, warning, needs_consent):
    serving = [Fate(pod={"spec": {"nodeName": node}}, action=action, cause="a test") for node in nodes]
    assert assessment._outage_warning(serving) == (warning, needs_consent)
