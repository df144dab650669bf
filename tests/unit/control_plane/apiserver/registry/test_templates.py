from __future__ import annotations

import copy

from control_plane.api.meta import Object
from control_plane.apiserver.registry import pod_spec_cache
from control_plane.apiserver.registry.validation import pods


def spec(volume: str) -> Object:
    return {
        "containers": [
            {"name": "c", "image": "i", "volumeMounts": [{"name": volume, "mountPath": "/token"}]}
        ],
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": volume, "emptyDir": {}}],
    }


def test_specs_are_the_same_whatever_their_tokens_volume_is_called() -> None:
    one, other = spec("kube-api-access-a1b2c"), spec("kube-api-access-zzzzz")
    assert pod_spec_cache.spec_hash(one) == pod_spec_cache.spec_hash(other)
    other["volumes"][0]["name"] = "more"
    assert pod_spec_cache.spec_hash(one) != pod_spec_cache.spec_hash(other)
    assert pod_spec_cache.spec_hash(spec("one")) != pod_spec_cache.spec_hash(spec("two"))


def test_a_mount_of_another_pods_token_volume_is_no_mount_of_ones_own() -> None:
    one, other = spec("kube-api-access-a1b2c"), spec("kube-api-access-zzzzz")
    other["containers"][0]["volumeMounts"][0]["name"] = "kube-api-access-a1b2c"
    assert pod_spec_cache.spec_hash(one) != pod_spec_cache.spec_hash(other)


def test_an_invalid_spec_is_refused_each_time_also_after_its_sound_twin() -> None:
    sound = spec("kube-api-access-a1b2c") | {
        "restartPolicy": "Always",
        "dnsPolicy": "Default",
        "terminationGracePeriodSeconds": 30,
    }
    sound["containers"][0] |= {"imagePullPolicy": "Always", "terminationMessagePolicy": "File"}
    broken = copy.deepcopy(sound)
    broken["containers"][0]["volumeMounts"][0]["name"] = "kube-api-access-zzzzz"
    for value, problems in ((sound, 0), (broken, 1), (sound, 0), (broken, 1)):
        found: list[object] = []
        pods.validate_pod_spec(value, "spec", found)  # type: ignore[arg-type]
        assert len(found) == problems
