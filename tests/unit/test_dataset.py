"""The realistic data set has the sizes that it promises, and its seed decides its content."""

import base64

from tests.support import dataset


def test_dataset_helm_secrets_total_scaled_size_and_stay_under_one_megabyte():
    sizes = [len(base64.b64decode(s["data"]["release"])) for s in dataset.Dataset(scale=0.3).helm_secrets()]
    assert 0 <= 15_000_000 - sum(sizes) < 4
    assert 950_000 < max(sizes) <= 1_000_000


def test_dataset_scale_sets_object_count_and_names_are_unique():
    data = dataset.Dataset(scale=0.1)
    pods = list(data.pods())
    assert len({(pod["metadata"]["namespace"], pod["metadata"]["name"]) for pod in pods}) == 1_000
    assert all(len(pod["metadata"]["managedFields"]) == 2 for pod in pods)
    assert len({crd["metadata"]["name"] for crd in data.crds()}) == 20
    service, *slices = dataset.Dataset().service_with_endpoints()
    assert service["kind"] == "Service"
    assert (
        len(
            {
                endpoint["addresses"][0]
                for endpoint_slice in slices
                for endpoint in endpoint_slice["endpoints"]
            }
        )
        == 1_000
    )


def test_dataset_pods_all_differ_and_have_a_status():
    pods = list(dataset.Dataset(scale=0.1).pods())
    containers = [container for pod in pods for container in pod["spec"]["containers"]]
    assert len({repr(container) for container in containers}) == len(containers)
    assert len({repr(pod["metadata"]["labels"]) for pod in pods}) == len(pods)
    assert len({pod["status"]["podIP"] for pod in pods}) == len(pods)


def test_dataset_content_is_determined_by_seed():
    first, same_seed, other_seed = (list(dataset.Dataset(seed, 0.005).objects()) for seed in (1, 1, 2))
    assert first == same_seed
    assert first != other_seed
