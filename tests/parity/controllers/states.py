"""Normalizes what a sequence has in the cluster, so that two runs can be compared.

A state maps ``Kind/name field.path`` to a value. Random names, UIDs, hashes and times are replaced.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any

from control_plane.api.meta import Object, name_of, uid_of

type State = dict[str, Any]
NAMESPACE = re.compile(r"seq\d{4}")
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")
_VERSION = re.compile(r'"resourceVersion": "\d+"')
_POD_FIELDS = ("nodeName", "hostname", "subdomain", "volumes", "tolerations", "affinity")
#: Whether this is set depends on how changes were batched.
_TRIGGER_TIME = "endpoints.kubernetes.io/last-change-trigger-time"
#: Controllers only read the spec of these.
_INPUTS = ("Service", "StorageClass", "CSINode", "CSIDriver", "CronJob", "PodDisruptionBudget")
#: Lists whose order means nothing.
_SETS = ("endpoints", "subsets", "addresses", "notReadyAddresses", "ports", "taints", "finalizers", "volumes")
_SETS += ("volumesAttached", "active", "tolerations", "ownerReferences")


def namespace_of_sequence(item: Object) -> str:
    """Returns the namespace of the sequence that an object belongs to, or an empty string."""
    subject = item.get("involvedObject") or item["metadata"]
    name = item["spec"]["nodeName"] if item["kind"] == "VolumeAttachment" else subject.get("name", "")
    match = NAMESPACE.match(name) or NAMESPACE.match(subject.get("namespace", ""))
    return match[0] if match else ""


class Normalizer:
    """Remembers the random strings of one sequence, including those of objects that no longer exist."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._aliases: dict[str, str] = {}
        self._incarnations: Counter[str] = Counter()

    def observe(self, item: Object) -> None:
        metadata, kind, name = item["metadata"], item["kind"], name_of(item)
        if kind == "Event" or uid_of(item) in self._aliases:
            return
        labels = metadata.get("labels", {})
        if kind == "ReplicaSet" and "pod-template-hash" in labels:
            self._aliases[labels["pod-template-hash"]] = _template_image(item["spec"]["template"])
        elif kind == "ControllerRevision":
            self._aliases[name.rpartition("-")[2]] = _template_image(item["data"]["spec"]["template"])
        elif kind == "Job" and (minutes := re.search(r"\d{8}$", name)):
            self._aliases[minutes[0]] = f"{datetime.fromtimestamp(int(minutes[0]) * 60, UTC):%H%M}"
        elif kind == "VolumeAttachment":
            self._aliases[name] = (
                f"{item['spec']['source']['persistentVolumeName']}-{item['spec']['nodeName']}"
            )
        is_generated = "generateName" in metadata and "statefulset.kubernetes.io/pod-name" not in labels
        if is_generated:
            self._aliases[name] = metadata["generateName"] + "*"
        if is_generated or kind not in ("Pod", "PersistentVolumeClaim"):
            self._aliases[uid_of(item)] = "(uid)"
        else:
            # This shows whether an object with a fixed name was recreated.
            self._incarnations[kind, name] += 1
            self._aliases[uid_of(item)] = f"(uid {self._incarnations[kind, name]})"

    def normalize(self, items: Iterable[Object]) -> tuple[State, dict[str, list[Object]]]:
        """Returns the state, and the objects of each kind in an order that is the same in every run."""
        pattern = re.compile("|".join(sorted(map(re.escape, self._aliases), key=len, reverse=True)))
        entries = []
        state: State = {}
        for item in items:
            text = json.dumps(_relevant_fields(item))
            for _ in range(2):  # A generated name can contain a hash.
                text = pattern.sub(lambda match: self._aliases[match[0]], text)
            text = _VERSION.sub('"resourceVersion": "(version)"', _TIME.sub("(time)", text))
            fields = json.loads(text.replace(self._namespace, "ns"))
            if item["kind"] == "Event":
                state[fields] = True
            else:
                name = f"{item['kind']}/{fields['metadata'].pop('name')}"
                flat = {"exists": True, **dict(_flatten(fields, ""))}
                entries.append((name, json.dumps(flat, sort_keys=True), flat, item))
        by_kind = defaultdict(list)
        seen: Counter[str] = Counter()
        for name, _, flat, item in sorted(entries, key=lambda entry: entry[:2]):
            seen[name] += 1
            unique = name.replace("*", f"*{seen[name]}")
            state.update({f"{unique} {path}": value for path, value in flat.items()})
            by_kind[item["kind"]].append(item)
        return state, by_kind


def _template_image(template: Object) -> str:
    """Every version of a template has its own image."""
    return template["spec"]["containers"][0]["image"]


def _relevant_fields(item: Object) -> Any:
    kind = item["kind"]
    if kind == "Event":
        subject = item["involvedObject"]
        key = f"{subject.get('kind')}/{subject['name']} event.{item['type']}.{item['reason']}"
        # The same reason announces an eviction and cancels it.
        return key + (f".{item['message'].split()[0]}" if item["reason"] == "TaintManagerEviction" else "")
    fields = {key: value for key, value in item.items() if key not in ("apiVersion", "kind", "data")}
    ignored = (
        "managedFields",
        "resourceVersion",
        "creationTimestamp",
        "namespace",
        "generation",
        "generateName",
    )
    fields["metadata"] = {key: value for key, value in item["metadata"].items() if key not in ignored}
    annotations = item["metadata"].get("annotations", {})
    fields["metadata"]["annotations"] = {
        key: annotations[key] for key in annotations.keys() - {_TRIGGER_TIME}
    }
    spec, status = dict(item.get("spec", {})), dict(item.get("status", {}))
    if "observedGeneration" in status:
        status["observedGeneration"] = status["observedGeneration"] == item["metadata"].get("generation")
    if kind in _INPUTS:
        spec = {}
    elif kind == "Pod":
        container = spec["containers"][0]
        spec = {key: spec[key] for key in _POD_FIELDS if key in spec}
        spec |= {"image": container["image"], "env": container.get("env")}
        # The API server adds these to every pod.
        spec["tolerations"] = [t for t in spec.get("tolerations", ()) if t.get("tolerationSeconds") != 300]
    elif kind == "Node":
        spec["podCIDRs"] = [cidr.partition("/")[2] for cidr in spec.get("podCIDRs", ())]
        spec.pop("podCIDR", None)
        status.pop("nodeInfo", None)
    elif "template" in spec:
        spec["template"] = {
            "metadata": spec["template"].get("metadata"),
            "image": _template_image(spec["template"]),
        }
    return {**fields, "spec": spec, "status": status}


def _flatten(value: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(value, list) and path.endswith("status.conditions"):
        value = {condition["type"]: {**condition, "type": None} for condition in value}
    if isinstance(value, dict) and not path.endswith(("affinity", "disruptedPods")):
        for key, child in value.items():
            yield from _flatten(child, f"{path}.{key}" if path else key)
    elif isinstance(value, str) and "injected fault" in value:
        yield path, "(injected fault)"  # The message has the random name of what was not created.
    elif value is not None and value != []:
        yield path, _canonical_value(value, path.rpartition(".")[2])


def _canonical_value(value: Any, key: str) -> Any:
    if isinstance(value, dict):
        return {name: _canonical_value(child, name) for name, child in sorted(value.items())}
    if isinstance(value, list):
        children = [_canonical_value(child, "") for child in value]
        return sorted(children, key=json.dumps) if key in _SETS else children
    return value


def to_changes(states: list[State]) -> list[State]:
    """Returns what each step changed, which is much smaller to record. None is a field that was removed."""
    return [
        {key: after.get(key) for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
        for before, after in zip([{}, *states], states, strict=False)
    ]


def from_changes(changes: list[State]) -> list[State]:
    states: list[State] = [{}]
    for change in changes:
        states.append({key: value for key, value in (states[-1] | change).items() if value is not None})
    return states[1:]
