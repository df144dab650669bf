"""The API server accepts every kind of object in the realistic data set as it is generated."""

from tests.support import dataset


def test_realistic_data_set_loads_and_pods_keep_managed_fields(launch):
    admin = launch().admin
    data = dataset.Dataset(scale=0.02)
    assert dataset.load(admin.post, data.objects()) == len(list(data.objects()))
    pods = admin.get("/api/v1/pods").json["items"]
    assert len(pods) == 200
    assert all(pod["metadata"]["managedFields"] for pod in pods)
