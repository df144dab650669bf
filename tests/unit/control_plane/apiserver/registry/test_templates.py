import copy

from control_plane.api.meta import Object
from control_plane.apiserver.registry import pod_spec_cache
from control_plane.apiserver.registry.validation import pods


def pod_spec_with_token_volume(volume: str) -> Object:
    return {
        "containers": [
            {"name": "c", "image": "i", "volumeMounts": [{"name": volume, "mountPath": "/token"}]}
        ],
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": volume, "emptyDir": {}}],
    }


def test_pod_spec_hash_ignores_token_volume_name() -> None:
    first, second = (
        pod_spec_with_token_volume("kube-api-access-a1b2c"),
        pod_spec_with_token_volume("kube-api-access-zzzzz"),
    )
    assert pod_spec_cache.spec_hash(first) == pod_spec_cache.spec_hash(second)
    second["volumes"][0]["name"] = "more"
    assert pod_spec_cache.spec_hash(first) != pod_spec_cache.spec_hash(second)
    assert pod_spec_cache.spec_hash(pod_spec_with_token_volume("one")) != pod_spec_cache.spec_hash(
        pod_spec_with_token_volume("two")
    )


def test_pod_spec_hash_differs_when_mount_names_other_token_volume() -> None:
    first, second = (
        pod_spec_with_token_volume("kube-api-access-a1b2c"),
        pod_spec_with_token_volume("kube-api-access-zzzzz"),
    )
    second["containers"][0]["volumeMounts"][0]["name"] = "kube-api-access-a1b2c"
    assert pod_spec_cache.spec_hash(first) != pod_spec_cache.spec_hash(second)


def test_pod_spec_cache_does_not_hide_errors_of_similar_invalid_spec() -> None:
    valid_spec = pod_spec_with_token_volume("kube-api-access-a1b2c") | {
        "restartPolicy": "Always",
        "dnsPolicy": "Default",
        "terminationGracePeriodSeconds": 30,
    }
    valid_spec["containers"][0] |= {"imagePullPolicy": "Always", "terminationMessagePolicy": "File"}
    broken = copy.deepcopy(valid_spec)
    broken["containers"][0]["volumeMounts"][0]["name"] = "kube-api-access-zzzzz"
    for value, problems in ((valid_spec, 0), (broken, 1), (valid_spec, 0), (broken, 1)):
        field_errors: list[object] = []
        pods.validate_pod_spec(value, "spec", field_errors)  # type: ignore[arg-type]
        assert len(field_errors) == problems
