"""Pods that are converted to protobuf with a template get the same bytes as pods converted one by one."""

from __future__ import annotations

import json
import random
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from control_plane.api import protobuf_replicas, protobuf_transcoder, scheme
from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import encoded_cache, negotiation, representations_protobuf
from control_plane.apiserver.storage.interface import Entry
from tests.support.dataset import Dataset

PODS = next(resource for resource in scheme.RESOURCES if resource.kind == "Pod")
TIMES = ("2026-01-15T08:30:01Z", "2031-12-31T23:59:59Z", "2987-06-05T04:32:19Z", "1970-01-01T00:00:01Z")
#: Most of these have the same length in JSON, but not in protobuf.
STRINGS = ("abcdef", "ghijkl", "ééé", 'ab"cd', "\n\n\n", "\x01", "\x7f" * 6, "", "a", "x" * 127, *TIMES)
KEYS = ("uid", "name", "time", "spec", "podIP", 'ip":"10.0.0.1', 'uid":"', "other")

both_forms = pytest.mark.parametrize("only_field", ["", "metadata"], ids=["whole", "metadata"])


def transcoder(only_field: str) -> encoded_cache.Convert:
    return protobuf_transcoder.message_transcoder("io.k8s.api.core.v1.Pod", only_field)


def count_templated_pods(pods: list[Any], only_field: str) -> int:
    texts, transcode = dict(enumerate(map(msgspec.json.encode, pods))), transcoder(only_field)
    count = 0
    for results in protobuf_replicas.transcode_replicas(texts, transcode, metadata_only=bool(only_field)):
        assert results == {index: transcode(texts[index]) for index in results}
        count += len(results)
    return count


def random_replicas(seed: int) -> list[Any]:
    rng = random.Random(seed)
    pods = list(Dataset(seed, scale=0.002).pods(replicas=20))
    key, strings, times = rng.choice(KEYS), rng.sample(STRINGS, 2), rng.sample(TIMES, 2)
    places = rng.sample(range(7), 2)
    for pod in pods:
        changes = [
            (pod["metadata"], "uid", strings),
            (pod["metadata"], "creationTimestamp", times),
            (pod["metadata"], "unknownID", strings),
            (pod["metadata"]["annotations"], key, strings),
            (pod["spec"], "nodeName", strings),
            (pod["status"], "startTime", times),
            (pod["status"], "qosClass", strings),
        ]
        for parent, name, values in map(changes.__getitem__, places):
            parent[name] = values[rng.random() < 0.2]
    return pods


@both_forms
def test_templates_agree_with_the_transcoder_for_random_replicas(only_field):
    assert sum(count_templated_pods(random_replicas(seed), only_field) for seed in range(150)) > 500


@both_forms
def test_running_replicas_fit_a_template(only_field):
    assert count_templated_pods(list(Dataset(scale=0.002).pods(replicas=20)), only_field) == 20


@both_forms
@pytest.mark.parametrize(
    "labels",
    [{"uid": "a", "b": "c"}, {"uid": "1234567\n"}, {}],
    ids=["two-fields", "escape", "shorter-pod"],
)
def test_slot_takes_only_a_plain_string(only_field, labels):
    pods = [{"metadata": {"labels": value}, "spec": {}} for value in (*[{"uid": "123456789"}] * 8, labels)]
    assert count_templated_pods(pods, only_field) < len(pods)


@both_forms
async def test_list_of_replicas_keeps_its_order_and_is_cached(only_field, monkeypatch):
    monkeypatch.setattr(encoded_cache, "shared_cache", encoded_cache.EncodedCache())
    pods = [pod for seed in range(20) for pod in random_replicas(seed)]
    entries = [Entry(pod["metadata"]["name"], "", "", 1, msgspec.json.encode(pod), {}, {}) for pod in pods]
    form = negotiation.ResponseFormat(transform="PartialObjectMetadata" if only_field else "")
    renderer = representations_protobuf.ProtobufRenderer(PODS.gvk, PODS, form)
    await renderer.prepare_initial_events(entries[:200])
    assert encoded_cache.shared_cache.size_bytes
    await renderer.encode_messages(entries[::7])
    messages = await renderer.encode_messages(entries)
    assert messages == [transcoder(only_field)(entry.data) for entry in entries]
    assert list(map(id, await renderer.encode_messages(entries))) == list(map(id, messages))


def test_path_that_resembles_a_managed_fields_key_is_not_swapped_with_the_config_map_name():
    pods = list(Dataset(scale=0.002).pods(replicas=20))
    for pod in pods:
        pod["metadata"]["managedFields"] = [{"fieldsV1": {"f:podIPs": {'k:{"ip":"10.0.0.2"}': {}}}}]
        source = {"name": "my-files", "items": [{"key": "a", "path": 'k:{"ip":"10.0.0.1"}'}]}
        pod["spec"]["volumes"] = [{"name": "files", "configMap": source}]
    assert count_templated_pods(pods, "") == len(pods)


@both_forms
def test_pods_with_very_many_slots_are_converted_one_by_one(only_field):
    pod = {"metadata": {"annotations": {f"{number}ID": "ab" for number in range(1000)}}, "spec": {}}
    assert count_templated_pods([pod] * 8, only_field) == 0


async def test_other_requests_can_run_after_each_failed_template(monkeypatch):
    pause = AsyncMock()
    monkeypatch.setattr(encoded_cache, "shared_cache", encoded_cache.EncodedCache())
    monkeypatch.setattr(offloading.Pacer, "is_pause_due", True)
    monkeypatch.setattr(offloading.Pacer, "pause", pause)
    entries = [Entry(f"{number // 8}-{number:05}", "", "", 1, b"{}", {}, {}) for number in range(80)]
    renderer = representations_protobuf.ProtobufRenderer(PODS.gvk, PODS, negotiation.ResponseFormat())
    await renderer.prepare_initial_events(entries)
    assert pause.await_count >= 10


def test_template_is_not_used_if_the_conversion_reorders_its_slots():
    def convert(text):
        return " ".join(reversed(json.loads(text).values())).encode()

    pods = {n: b'{"uid":"first-%d","volumeID":"other-%d"}' % (n, n) for n in range(10)}
    assert list(protobuf_replicas.transcode_replicas(pods, convert, metadata_only=False)) == []
