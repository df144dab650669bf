"""Which cordons are ours."""

import pytest

from kubeforge.workloads import cordons

CORDON = {"f:spec": {"f:unschedulable": {}}}
MARK = {"f:metadata": {"f:annotations": {f"f:{cordons.ANNOTATION}": {}}}}


@pytest.mark.parametrize(
    ("is_marked", "fields", "is_ours"),
    [
        pytest.param(True, {"kubeforge": CORDON | MARK}, True, id="ours"),
        pytest.param(True, {}, True, id="no-managed-fields"),
        pytest.param(False, {"kubectl": CORDON}, False, id="administrator"),
        pytest.param(True, {"kubeforge": MARK, "kubectl": CORDON}, False, id="uncordoned-and-cordoned-again"),
    ],
)
def test_cordon_is_ours_only_if_we_made_it_last(is_marked, fields, is_ours):
    metadata = {
        "annotations": {cordons.ANNOTATION: "true"} if is_marked else {},
        "managedFields": [{"manager": manager, "fieldsV1": owned} for manager, owned in fields.items()],
    }
    assert cordons.is_ours({"metadata": metadata, "spec": {"unschedulable": True}}) is is_ours
