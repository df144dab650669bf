"""A key in the wrong place is told where it belongs."""

import pytest

from kubeforge.config import decode, kubelets, schema


@pytest.mark.parametrize(
    ("kind", "raw", "advice"),
    [
        (schema.ClusterSettings, {"kubelet": {}}, "is a variable of its own, so put it next to `kubeforge`"),
        (schema.ClusterSettings, {"ansible_user": "me"}, "is a variable of its own"),
        (schema.ClusterSettings, {"node_labels": {}}, "use the variable kubeforge_node_labels"),
        (schema.ClusterSettings, {"max_pods": 1}, "kubelet: {max_pods: ...}"),
        (schema.ClusterSettings, {"vip": ""}, "did you mean kubeforge.api.vip?"),
        (schema.ClusterSettings, {"api.vip": ""}, "did you mean kubeforge.api.vip, as nested keys?"),
        (schema.ClusterSettings, {"network": {"pod_cidr": ""}}, "did you mean kubeforge.pod_cidr?"),
        (schema.ClusterSettings, {"network": {"nothing": ""}}, "valid names: "),
        (kubelets.KubeletSettings, {"cgroup_driver": ""}, "did you mean kubeforge.cgroup_driver?"),
        (kubelets.KubeletSettings, {"serializeImagePulls": False}, "{config: {serializeImagePulls: ...}}"),
        (kubelets.KubeletSettings, {"maxPods": 1}, "max_pods"),
    ],
)
def test_the_error_names_the_right_place(kind, raw, advice):
    problems = []
    decode.decode(raw, kind, (), ".".join, problems)
    assert len(problems) == 1 and advice in problems[0]
