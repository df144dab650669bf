"""Stores nodes in columns, so that a filter or score is a single vector operation.

Each node is a row and each property is a NumPy array. Rows are reused through a free list, and ``alive``
marks those in use. Totals over pods (requests, ports, selector and affinity counts) are updated incrementally
and never recomputed for a decision.

Source: k8s.io/kubernetes/pkg/scheduler/framework/types.go (NodeInfo).
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from control_plane.api import v1
from control_plane.api.meta import labels_of, name_of
from control_plane.api.selectors import LabelSelector
from control_plane.scheduler.pod_info import PodInfo, Port, Term
from control_plane.scheduler.requests import MAX_AMOUNT, parse_amount
from control_plane.scheduler.resource_columns import ResourceColumns

Mask = NDArray[np.bool_]
Ints = NDArray[np.int64]
#: The rows that a filter rejects, by reason.
type Reasons = dict[str, Mask]

_INITIAL_ROWS = 64
_IMAGE_PRUNE_THRESHOLD = 20_000
_MAX_COLUMNS = 200
_MAX_CHANGES = 10_000


class Domains(msgspec.Struct, eq=False):
    """Caches a counter's totals by topology domain for one version of the node labels."""

    state: tuple[int, int] = (-1, -1)
    totals: dict[str, Any] = {}


class Counter(msgspec.Struct, eq=False):
    """The number of pods on each node that satisfy ``matches``. The table keeps it current.

    ``by_namespace`` means that the predicate also depends on namespace labels. If ``namespace`` is set, it
    matches no pods of other namespaces.
    """

    matches: Callable[[PodInfo], bool]
    counts: Any
    by_namespace: bool = False
    domains: Domains = msgspec.field(default_factory=lambda: Domains())
    namespace: str = ""


class TermCounter(msgspec.Struct, eq=False):
    """The number of pods on each node that specify a given affinity term."""

    term: Term
    counts: Any
    total: int = 0
    domains: Domains = msgspec.field(default_factory=lambda: Domains())


class Column(msgspec.Struct, eq=False):
    """One node label, encoded as an integer for each row. The code is -1 if the label is absent."""

    codes: Any
    numbers: dict[str, int]

    def set_label_value(self, row: int, value: str | None) -> None:
        self.codes[row] = -1 if value is None else self.numbers.setdefault(value, len(self.numbers))


class NodeTable:
    """The scheduler's cache of nodes and of the pods that are bound or assumed on them."""

    def __init__(self) -> None:
        self._row_capacity = _INITIAL_ROWS
        self._free_rows = list(range(_INITIAL_ROWS - 1, -1, -1))
        self.row_by_node_name: dict[str, int] = {}
        self.node_names: list[str] = [""] * _INITIAL_ROWS
        self.nodes: list[v1.Node | None] = [None] * _INITIAL_ROWS
        self.live_rows_mask: Mask = np.zeros(_INITIAL_ROWS, dtype=np.bool_)
        self.allocatable = ResourceColumns(_INITIAL_ROWS)
        self.requested_resources = ResourceColumns(_INITIAL_ROWS)
        self.nonzero_cpu_requests: Ints = self._zero_column()
        self.nonzero_memory_requests: Ints = self._zero_column()
        self.unschedulable_mask: Mask = np.zeros(_INITIAL_ROWS, dtype=np.bool_)
        self.used_host_ports: list[dict[Port, int]] = [{} for _ in range(_INITIAL_ROWS)]
        self.image_sizes: dict[str, dict[int, int]] = {}
        self.pods_by_row: list[dict[str, PodInfo]] = [{} for _ in range(_INITIAL_ROWS)]
        self._pod_locations: dict[str, tuple[int, PodInfo]] = {}
        self._pod_locations_by_namespace: dict[str, dict[str, tuple[int, PodInfo]]] = {}
        #: How many pods there are of each priority.
        self.pod_counts_by_priority: dict[int, int] = {}
        #: Pods whose node is not known, indexed by node name and by pod UID.
        self._orphan_pods_by_node: dict[str, dict[str, PodInfo]] = {}
        self._orphan_node_by_pod_uid: dict[str, str] = {}
        self._label_columns: dict[str, Column] = {}
        #: Each row's index in ``taint_sets``.
        self.taint_codes: Ints = self._zero_column()
        self.taint_sets: list[list[v1.Taint]] = [[]]
        self._taint_set_codes: dict[bytes, int] = {b"[]": 0}
        self.pod_counters: dict[str, Counter] = {}
        self.anti_affinity_terms: dict[str, TermCounter] = {}
        self.affinity_terms: dict[str, TermCounter] = {}
        self.preferred_terms: dict[str, TermCounter] = {}
        #: Incremented when labels, taints or the set of nodes change, to invalidate caches.
        self.static_fields_version = 0
        self._dropped_column_count = 0
        #: Incremented for an image when a node gains or loses it.
        self.image_versions: dict[str, int] = {}
        #: A log of the rows whose resources or pods changed. It starts at change ``change_log_offset``.
        self.row_change_log: list[int] = []
        self.change_log_offset = 0
        self.max_change_log_length = _MAX_CHANGES

    def __len__(self) -> int:
        return len(self.row_by_node_name)

    def _record_row_change(self, row: int) -> None:
        if len(self.row_change_log) >= self.max_change_log_length:
            self.change_log_offset += len(self.row_change_log)
            self.row_change_log.clear()
        self.row_change_log.append(row)

    def _zero_column(self) -> Ints:
        return np.zeros(self._row_capacity, dtype=np.int64)

    # --- nodes

    def set_node(self, node: v1.Node) -> bool:
        """Adds or updates a node; True if something that matters to scheduling changed."""
        name = name_of(node)
        row = self.row_by_node_name.get(name)
        is_new = row is None
        if row is None:
            row = self._allocate_row(name)
        old_node = self.nodes[row]
        self.nodes[row] = node
        static_changed = (
            is_new or old_node is None or _static_node_fields(old_node) != _static_node_fields(node)
        )
        allocatable = {
            key: min(parse_amount(key, text), MAX_AMOUNT)
            for key, text in ((node.get("status") or {}).get("allocatable") or {}).items()
        }
        has_changed = self.allocatable.set_row(row, allocatable) or static_changed
        if has_changed:
            self._record_row_change(row)
        self._set_images(row, old_node, node)
        if static_changed:
            self._set_static_fields(row, node)
        if is_new:
            # Events for pods can arrive before the event for their node.
            for info in list(self._orphan_pods_by_node.get(name, {}).values()):
                self.add_pod(info, name)
        return has_changed

    def _set_static_fields(self, row: int, node: v1.Node) -> None:
        spec, labels = node.get("spec") or {}, labels_of(node)
        self.unschedulable_mask[row] = bool(spec.get("unschedulable"))
        for key, column in list(self._label_columns.items()):
            column.set_label_value(row, labels.get(key))
            if len(column.numbers) > 2 * self._row_capacity:
                # Its next use builds it without the values that no node has any more.
                del self._label_columns[key]
                self._dropped_column_count += 1
        taints = spec.get("taints") or []
        if len(self.taint_sets) >= 2 * self._row_capacity:
            self._drop_unused_taint_sets()
        self.taint_codes[row] = self._taint_set_code(taints)
        self.static_fields_version += 1

    def _taint_set_code(self, taints: list[v1.Taint]) -> int:
        """Returns an index in ``taint_sets``. Scheduling ignores ``timeAdded``, so the key omits it."""
        encoded_taints = msgspec.json.encode(
            [(taint.get("key"), taint.get("value"), taint.get("effect")) for taint in taints]
        )
        taint_set_code = self._taint_set_codes.get(encoded_taints)
        if taint_set_code is None:
            taint_set_code = self._taint_set_codes[encoded_taints] = len(self.taint_sets)
            self.taint_sets.append(taints)
        return taint_set_code

    def _drop_unused_taint_sets(self) -> None:
        old_sets = self.taint_sets
        self.taint_sets = [[]]
        self._taint_set_codes = {b"[]": 0}
        for row in self.row_by_node_name.values():
            self.taint_codes[row] = self._taint_set_code(old_sets[int(self.taint_codes[row])])

    def _set_images(self, row: int, old_node: v1.Node | None, node: v1.Node) -> None:
        images = (node.get("status") or {}).get("images") or ()
        old_images = ((old_node or {}).get("status") or {}).get("images") or ()
        if images == old_images:
            return
        for name, _ in _image_sizes(images).items() ^ _image_sizes(old_images).items():
            self.image_versions[name] = self.image_versions.get(name, 0) + 1
        self._forget_images(row, old_images)
        for image in images:
            size = int(image.get("sizeBytes") or 0)
            for name in image.get("names") or ():
                self.image_sizes.setdefault(name, {})[row] = size
        if len(self.image_versions) > _IMAGE_PRUNE_THRESHOLD + 2 * len(self.image_sizes):
            self.image_versions.clear()
            self.static_fields_version += 1

    def _forget_images(self, row: int, images: Iterable[v1.ContainerImage]) -> None:
        for name in _image_sizes(images):
            if (sizes := self.image_sizes.get(name)) is not None:
                sizes.pop(row, None)
                if not sizes:
                    del self.image_sizes[name]

    def remove_node(self, name: str) -> None:
        row = self.row_by_node_name.pop(name, None)
        if row is None:
            return
        remaining_pods = list(self.pods_by_row[row].values())
        for info in remaining_pods:
            self.remove_pod(info.uid)
            self._orphan_pods_by_node.setdefault(name, {})[info.uid] = info
            self._orphan_node_by_pod_uid[info.uid] = name
        self.live_rows_mask[row] = False
        self.unschedulable_mask[row] = False
        self.taint_codes[row] = 0
        for label_column in self._label_columns.values():
            label_column.set_label_value(row, None)
        self._forget_images(row, ((self.nodes[row] or {}).get("status") or {}).get("images") or ())
        self.nodes[row] = None
        self.node_names[row] = ""
        self.allocatable.set_row(row, {})
        self.requested_resources.set_row(row, {})
        self._free_rows.append(row)
        self.static_fields_version += 1

    def _allocate_row(self, name: str) -> int:
        if not self._free_rows:
            self._grow_columns()
        row = self._free_rows.pop()
        self.row_by_node_name[name] = row
        self.node_names[row] = name
        self.live_rows_mask[row] = True
        self.used_host_ports[row] = {}
        self.pods_by_row[row] = {}
        return row

    def _grow_columns(self) -> None:
        old_capacity, self._row_capacity = self._row_capacity, self._row_capacity * 2

        def resize_array(array: Any) -> Any:
            result = np.zeros(self._row_capacity, dtype=array.dtype)
            result[:old_capacity] = array
            return result

        self.live_rows_mask = resize_array(self.live_rows_mask)
        self.unschedulable_mask = resize_array(self.unschedulable_mask)
        self.taint_codes = resize_array(self.taint_codes)
        for label_column in self._label_columns.values():
            codes = np.full(self._row_capacity, -1, dtype=np.int64)
            codes[:old_capacity] = label_column.codes
            label_column.codes = codes
        self.nonzero_cpu_requests, self.nonzero_memory_requests = (
            resize_array(self.nonzero_cpu_requests),
            resize_array(self.nonzero_memory_requests),
        )
        self.allocatable.grow(self._row_capacity)
        self.requested_resources.grow(self._row_capacity)
        for counter in self.pod_counters.values():
            counter.counts = resize_array(counter.counts)
        for terms in (self.anti_affinity_terms, self.affinity_terms, self.preferred_terms):
            for term in terms.values():
                term.counts = resize_array(term.counts)
        self.node_names += [""] * old_capacity
        self.nodes += [None] * old_capacity
        self.used_host_ports += [{} for _ in range(old_capacity)]
        self.pods_by_row += [{} for _ in range(old_capacity)]
        self._free_rows = list(range(self._row_capacity - 1, old_capacity - 1, -1))
        self.static_fields_version += 1

    def label_column(self, key: str) -> Column:
        """Returns a label's column, which is built on first use and then kept current."""
        column = self._label_columns.get(key)
        if column is None:
            if len(self._label_columns) >= _MAX_COLUMNS:
                self._label_columns.pop(next(iter(self._label_columns)))
                self._dropped_column_count += 1
            column = self._label_columns[key] = Column(np.full(self._row_capacity, -1, dtype=np.int64), {})
            for row in self.row_by_node_name.values():
                column.set_label_value(row, labels_of(self.nodes[row] or {}).get(key))
        return column

    def domain_codes(self, topology_key: str) -> tuple[Ints, int]:
        """Returns each row's domain code (-1 without the label) and the number of codes."""
        column = self.label_column(topology_key)
        return column.codes, len(column.numbers)

    # --- pods

    def get_pod_info(self, uid: str) -> PodInfo | None:
        """Returns the cached information about a pod that is on a known node."""
        location = self._pod_locations.get(uid)
        return location[1] if location is not None else None

    def node_of_pod(self, uid: str) -> str:
        """Returns the name of the pod's node, or an empty string."""
        location = self._pod_locations.get(uid)
        return self.node_names[location[0]] if location is not None else ""

    def pods_on_node(self, node: str) -> list[PodInfo]:
        """Returns the pods that are bound or assumed on a node."""
        row = self.row_by_node_name.get(node)
        return [] if row is None else list(self.pods_by_row[row].values())

    def add_pod(self, info: PodInfo, node_name: str) -> bool:
        """Adds, updates or moves a pod. Returns False if its node is not known yet."""
        row = self.row_by_node_name.get(node_name)
        self.remove_pod(info.uid)
        if row is None:
            self._orphan_pods_by_node.setdefault(node_name, {})[info.uid] = info
            self._orphan_node_by_pod_uid[info.uid] = node_name
            return False
        location = self._pod_locations[info.uid] = (row, info)
        self._pod_locations_by_namespace.setdefault(info.namespace, {})[info.uid] = location
        self.pod_counts_by_priority[info.priority] = self.pod_counts_by_priority.get(info.priority, 0) + 1
        self.pods_by_row[row][info.uid] = info
        self._account_pod(row, info, 1)
        return True

    def remove_pod(self, uid: str) -> None:
        location = self._pod_locations.pop(uid, None)
        if location is None:
            node = self._orphan_node_by_pod_uid.pop(uid, None)
            if node is not None and node in self._orphan_pods_by_node:
                self._orphan_pods_by_node[node].pop(uid, None)
                if not self._orphan_pods_by_node[node]:
                    del self._orphan_pods_by_node[node]
            return
        row, info = location
        del self._pod_locations_by_namespace[info.namespace][uid]
        if not self._pod_locations_by_namespace[info.namespace]:
            del self._pod_locations_by_namespace[info.namespace]
        self.pod_counts_by_priority[info.priority] -= 1
        if not self.pod_counts_by_priority[info.priority]:
            del self.pod_counts_by_priority[info.priority]
        self.pods_by_row[row].pop(uid, None)
        self._account_pod(row, info, -1)

    def _account_pod(self, row: int, info: PodInfo, sign: int) -> None:
        self._record_row_change(row)
        self.requested_resources.add(row, info.requests, sign)
        self.requested_resources["pods"][row] += sign
        nonzero_requests = info.nonzero_on_node
        self.nonzero_cpu_requests[row] += sign * (
            info.nonzero_cpu if nonzero_requests is None else nonzero_requests["cpu"]
        )
        self.nonzero_memory_requests[row] += sign * (
            info.nonzero_memory if nonzero_requests is None else nonzero_requests["memory"]
        )
        ports = self.used_host_ports[row]
        for port in info.ports:
            ports[port] = ports.get(port, 0) + sign
            if ports[port] <= 0:
                del ports[port]
        namespaces = (info.namespace, "")
        for counter in self.pod_counters.values():
            if counter.namespace in namespaces and counter.matches(info):
                self._add_to_counter(counter, row, sign)
        for terms, pod_terms in (
            (self.anti_affinity_terms, info.anti_affinity),
            (self.affinity_terms, info.affinity),
            (self.preferred_terms, info.preferred),
        ):
            for term in pod_terms:
                self._count_term(terms, term, row, sign)

    def _count_term(self, terms: dict[str, TermCounter], term: Term, row: int, sign: int) -> None:
        counter = terms.get(term.key)
        if counter is None:
            counter = terms[term.key] = TermCounter(term, self._zero_column())
        self._add_to_counter(counter, row, sign)
        counter.total += sign
        if counter.total <= 0:
            del terms[term.key]

    def _add_to_counter(self, counter: Counter | TermCounter, row: int, sign: int) -> None:
        counter.counts[row] += sign
        domains = counter.domains
        if domains.totals and domains.state == (self.static_fields_version, self._dropped_column_count):
            for key, totals in domains.totals.items():
                code = self._label_columns[key].codes[row]
                if code >= 0:
                    totals[code] += sign

    def totals_per_domain(self, counter: Counter | TermCounter, topology_key: str) -> Ints:
        """Returns a counter's total for each topology domain, computed once and then kept current."""
        codes, domain_count = self.domain_codes(topology_key)
        domains, state = counter.domains, (self.static_fields_version, self._dropped_column_count)
        if domains.state != state:
            domains.state, domains.totals = state, {}
        totals = domains.totals.get(topology_key)
        if totals is None:
            labelled_mask = codes >= 0
            domain_totals = np.bincount(
                codes[labelled_mask], weights=counter.counts[labelled_mask], minlength=domain_count
            )
            totals = domains.totals[topology_key] = domain_totals.astype(np.int64)
        return totals

    def pod_counter(
        self, key: str, matches: Callable[[PodInfo], bool], by_namespace: bool = False, *, namespace: str = ""
    ) -> Counter:
        """Returns the counter for a pod predicate, computed once and then kept current."""
        counter = self.pod_counters.get(key)
        if counter is None:
            if len(self.pod_counters) >= 500:
                self.pod_counters.pop(next(iter(self.pod_counters)))
            counts = self._zero_column()
            pods = self._pod_locations_by_namespace.get(namespace, {}) if namespace else self._pod_locations
            for row, info in pods.values():
                if matches(info):
                    counts[row] += 1
            counter = self.pod_counters[key] = Counter(matches, counts, by_namespace, namespace=namespace)
        return counter

    def drop_namespace_counters(self) -> None:
        """Drops the counters that depend on namespace labels, so that they are rebuilt on next use."""
        self.pod_counters = {
            key: counter for key, counter in self.pod_counters.items() if not counter.by_namespace
        }


def _image_sizes(images: Iterable[v1.ContainerImage]) -> dict[str, int]:
    return {name: int(image.get("sizeBytes") or 0) for image in images for name in image.get("names") or ()}


def _static_node_fields(node: v1.Node | None) -> tuple[object, ...]:
    if node is None:
        return ()
    spec = node.get("spec") or {}
    return (
        dict(labels_of(node)),
        spec.get("taints") or [],
        bool(spec.get("unschedulable")),
        declared_features(node),
    )


def declared_features(node: v1.Node | None) -> list[str]:
    return ((node or {}).get("status") or {}).get("declaredFeatures") or []


def namespace_selector_predicate(namespace: str, selector: LabelSelector) -> Callable[[PodInfo], bool]:
    """Returns a predicate for the non-terminating pods of a namespace that match a selector."""

    def matches(info: PodInfo) -> bool:
        return info.namespace == namespace and not info.deleting and bool(selector.matches(info.labels))

    return matches


def pvc_user_predicate(namespace: str, claim: str) -> Callable[[PodInfo], bool]:
    """Returns a predicate for the pods that use a PVC."""
    return lambda info: info.namespace == namespace and claim in info.claims


def term_predicate(
    term: Term, namespace_labels: Callable[[str], Mapping[str, str]]
) -> Callable[[PodInfo], bool]:
    """Returns a predicate for the pods that match an affinity term."""

    def matches(info: PodInfo) -> bool:
        return term.matches(info.namespace, info.labels, namespace_labels(info.namespace))

    return matches


def all_terms_predicate(
    terms: tuple[Term, ...], namespace_labels: Callable[[str], Mapping[str, str]]
) -> Callable[[PodInfo], bool]:
    """Returns a predicate for the pods that match all of the affinity terms."""

    def matches(info: PodInfo) -> bool:
        labels = namespace_labels(info.namespace)
        return all(term.matches(info.namespace, info.labels, labels) for term in terms)

    return matches


def rows_of(mask: Mask) -> Iterable[int]:
    return (int(row) for row in np.flatnonzero(mask))
