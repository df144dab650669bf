"""What a change disrupts, and its effects on workloads. No I/O."""

from collections.abc import Callable, Iterable
from typing import Literal

import msgspec

from control_plane.api.meta import Object

MALFORMED = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError, RecursionError)
"""What reading a tenant's object can raise. That object is named and skipped."""


class Ref(msgspec.Struct, frozen=True, order=True):
    """Names an API object."""

    kind: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {f'{self.namespace}/' if self.namespace else ''}{self.name}"


_FEW_NAMESPACES = 20
"""Each takes a request for each kind."""


class Replacement(msgspec.Struct, frozen=True):
    """A migration that evicts the pods which `selects` picks, given each pod and its Node."""

    cause: str
    selects: Callable[[Object, Object], bool]


class Disruption(msgspec.Struct, kw_only=True):
    """The parts of a change that concern pods. The values of the mappings say why."""

    removed: dict[str, str] = {}
    """Nodes that lose their pods."""
    returning: set[str] = set()
    """Those of them that join again with their volumes."""
    moves_volumes: bool = False
    """Whether the volumes of node-storage are moved off them first."""
    drained: dict[str, str] = {}
    rebooted: dict[str, str] = {}
    """Nodes whose containers restart in place."""
    replacements: list[Replacement] = []
    transferred: dict[str, Object] = {}
    """The PersistentVolumes whose pods stop for a move or a restore, by name, as they will be."""
    deleted: dict[Ref, str] = {}
    updated: dict[Ref, str] = {}
    """Workloads that get a new pod template."""
    reconfigured: set[Ref] = set()
    """Objects that an add-on changes. Their future pods may need other objects than the current ones."""
    changes_nodes: bool = False
    """Whether existing Nodes may get other labels or taints, or lower limits."""
    limit: frozenset[str] | None = None
    """The only machines that get the inventory's labels and taints, or join."""
    capacities: dict[str, dict[str, str]] = {}
    """The CPU and memory of machines, where known."""
    resumes: bool = False
    """Whether a migration is half done, so that webhooks may be unreachable, and newer pods are spared."""
    notes: list[str] = []

    @classmethod
    def of_removals(cls, names: Iterable[str]) -> Disruption:
        return cls(removed={name: f"{name} is removed" for name in names})

    @classmethod
    def of_drains(cls, names: Iterable[str], purpose: str) -> Disruption:
        return cls(drained={name: f"{name} is drained, because {purpose}" for name in names})

    @classmethod
    def combined(cls, parts: Iterable[Disruption]) -> Disruption:
        """An object that one part deletes and another applies, as after a rename, is not lost."""
        whole = cls()
        for part in parts:
            for name, value in msgspec.structs.asdict(part).items():
                if (old := getattr(whole, name)) is not None and value is not None:
                    value = old + value if isinstance(value, list) else old | value
                setattr(whole, name, old if value is None else value)
        for ref in whole.reconfigured & whole.deleted.keys():
            if ref.kind != "PersistentVolumeClaim":
                del whole.deleted[ref]
        return whole

    @property
    def concerns_pods(self) -> bool:
        return self._concerns_any_namespace or bool(self.deleted or self.updated)

    @property
    def namespaces(self) -> set[str] | None:
        """The only namespaces whose pods and PVCs are concerned, or None if there are not just a few."""
        names = {ref.namespace for ref in (*self.deleted, *self.updated)}
        return None if self._concerns_any_namespace or "" in names or len(names) > _FEW_NAMESPACES else names

    @property
    def _concerns_any_namespace(self) -> bool:
        return bool(
            self.removed
            or self.drained
            or self.rebooted
            or self.replacements
            or self.transferred
            or self.changes_nodes
        )


type Outcome = Literal["down", "blocked", "at_risk", "deleted", "restarts"]
"""`down` pods are stopped and cannot return. `blocked` pods cannot be evicted, so the change cannot finish.
`at_risk` pods keep running, but cannot return later."""


class WorkloadEffect(msgspec.Struct, frozen=True, kw_only=True):
    """What happens to `pods` of a workload's `total` pods, which are on `nodes`.

    `reason` says why they cannot return, or else what to know about their restart. The effect `blocks` a run
    if it harms a pod that `is_ready` now. `uid` is that of their Deployment or other controller.
    """

    workload: Ref
    uid: str
    outcome: Outcome
    pods: tuple[str, ...]
    total: int
    nodes: tuple[str, ...]
    cause: str
    reason: str = ""
    blocks: bool = False
    is_ready: bool = True


class DataLoss(msgspec.Struct, frozen=True, kw_only=True):
    """Data that is destroyed or left behind. `owner` is its PVC or PV, or else its workload or machine.

    Destroying the only copy `blocks` a run. Such a loss has a `remedy`, which says how to keep the data.
    """

    type: Literal[
        "local", "pvc", "snapshot", "directory", "backup", "unknown", "hostPath", "emptyDir", "ephemeral"
    ]
    owner: Ref
    volume: str
    cause: str
    remedy: str = ""

    @property
    def blocks(self) -> bool:
        return bool(self.remedy)


class Effects(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an assessment. `notes` include what could not be checked."""

    workloads: tuple[WorkloadEffect, ...] = ()
    data: tuple[DataLoss, ...] = ()
    notes: tuple[str, ...] = ()
    checked: frozenset[Ref] = frozenset()
    """All workloads that have running pods, whether they are affected or not."""
    is_known: bool = True
    """False if the API did not respond."""
    failure: str = ""
    """Why the check could not be completed although the API responds. It needs the same consent as harm."""

    @property
    def needs_consent(self) -> bool:
        return bool(self.blockers or self.failure)

    @property
    def loses_data(self) -> bool:
        return any(loss.blocks for loss in self.data)

    @property
    def blockers(self) -> tuple[WorkloadEffect, ...]:
        return tuple(effect for effect in self.workloads if effect.blocks)
