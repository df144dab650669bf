"""Only a namespace whose own objects fill a service's memory is blamed."""

import tracemalloc

import msgspec
import pytest

from control_plane.component_base.memory_blame import decoded_size, find_suspect

MIB = 1 << 20


def cached(**mebibytes: int):
    for namespace, count in mebibytes.items():
        metadata = {"namespace": namespace.replace("_", "-"), "name": "a"}
        yield from [("services", {"metadata": metadata, "text": "x" * MIB})] * count


@pytest.mark.parametrize(
    ("sizes", "blamed"),
    [
        ({"tenant": 60, "other": 30}, "tenant"),
        ({"tenant": 40, "other": 1}, "tenant"),
        ({"bystander": 30}, ""),
        ({"largest": 40, "second": 30, "third": 25}, ""),
        ({"kube_system": 60, "bystander": 30}, ""),
        ({"paused": 60, "bystander": 30}, ""),
        ({}, ""),
    ],
)
def test_namespace_is_blamed_only_for_most_objects_and_much_of_the_memory(sizes, blamed):
    assert find_suspect(cached(**sizes), 100 * MIB, spared=["paused"]).namespace == blamed


def test_parts_that_pods_share_count_once():
    spec = {"text": "x" * MIB}
    replicas = [("pods", {"metadata": {"namespace": "replicas"}, "spec": spec}) for _ in range(90)]
    assert find_suspect([*replicas, *cached(tenant=40)], 100 * MIB).namespace == "tenant"


def test_largest_namespaces_are_named_if_none_is_blamed():
    assert "a 40 MiB, b 30 MiB" in find_suspect(cached(a=40, b=30), 200 * MIB).reason


@pytest.mark.parametrize(
    "value",
    [
        "\N{ROCKET}" + "x" * 95_000,
        "\x01" * 95_000,
        [{"name": f"n{number}", "ready": True} for number in range(5000)],
        {f"{number:0200}": "" for number in range(5000)},
        ["a"] * 50_000,
    ],
    ids=["wide", "escaped", "nested", "long-keys", "short"],
)
def test_size_is_what_the_decoded_object_takes(value):
    text = msgspec.json.encode({"value": value})
    tracemalloc.start()
    try:
        obj = msgspec.json.decode(text)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0.8 * allocated < decoded_size(obj) < 1.1 * allocated
