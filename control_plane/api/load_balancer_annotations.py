"""The Service annotations of bare-metal load balancers: addresses, pools and shared addresses; pure.

Source: MetalLB's controller/service.go and internal/allocator, and the annotation references of kube-vip,
Cilium's LB IPAM, PureLB and OpenELB.
"""

from collections.abc import Mapping

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object

CLASS = "kubeforge.io/metal"
POOL = "kubeforge.io/address-pool"
ADDRESSES = "kubeforge.io/load-balancer-ips"
SHARING_KEY = "kubeforge.io/allow-shared-ip"

_KUBE_VIP_ADDRESSES = "kube-vip.io/loadbalancerIPs"
#: Each row has one load balancer's names for the same annotation. The first one that is set applies.
type Spellings = tuple[tuple[str, ...], ...]
THIRD_PARTY_ADDRESSES: Spellings = (
    ("metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"),
    (_KUBE_VIP_ADDRESSES,),
    ("lbipam.cilium.io/ips", "io.cilium/lb-ipam-ips"),
    ("purelb.io/addresses",),
    ("eip.openelb.kubesphere.io/v1alpha1",),
)
THIRD_PARTY_POOLS: Spellings = (
    ("metallb.io/address-pool", "metallb.universe.tf/address-pool"),
    ("purelb.io/service-group",),
    ("eip.openelb.kubesphere.io/v1alpha2",),
)
_SHARING_KEYS = (
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
    "purelb.io/allow-shared-ip",
)
_CILIUM_KEYS = ("lbipam.cilium.io/sharing-key", "io.cilium/lb-ipam-sharing-key")
_CILIUM_NAMESPACES = ("lbipam.cilium.io/sharing-cross-namespace", "io.cilium/lb-ipam-sharing-cross-namespace")
#: These select the load balancer or record its state, and request nothing.
_WITHOUT_REQUEST = (
    "metallb.io/ip-allocated-from-pool",
    "metallb.universe.tf/ip-allocated-from-pool",
    "kube-vip.io/vipHost",
    "purelb.io/allocated-by",
    "purelb.io/allocated-from",
    "lb.kubesphere.io/v1alpha1",
)
_REQUESTS = frozenset(name for row in (*THIRD_PARTY_ADDRESSES, *THIRD_PARTY_POOLS) for name in row)
#: All annotations that ask for a certain address or pool.
REQUESTS = _REQUESTS | {ADDRESSES, POOL}
_KNOWN = {*_REQUESTS, *_SHARING_KEYS, *_CILIUM_KEYS, *_CILIUM_NAMESPACES, *_WITHOUT_REQUEST}
_PREFIXES = (
    "metallb.io/",
    "metallb.universe.tf/",
    "kube-vip.io/",
    "lbipam.cilium.io/",
    "io.cilium/lb-ipam-",
    "purelb.io/",
    "eip.openelb.kubesphere.io/",
    "protocol.openelb.kubesphere.io/",
    "layer2.openelb.kubesphere.io/",
    "node-proxy.openelb.kubesphere.io/",
    "eip.porter.kubesphere.io/",
    "protocol.porter.kubesphere.io/",
)
ANY_NAMESPACE = "*"


def values_of(annotations: Mapping[str, str], spellings: Spellings) -> dict[str, str]:
    """Returns the annotations that apply, at most one for each row."""
    names = (next((name for name in row if (annotations.get(name) or "").strip()), "") for row in spellings)
    return {name: annotations[name].strip() for name in names if name}


def _first_value(annotations: Mapping[str, str], names: tuple[str, ...]) -> str:
    return next(iter(values_of(annotations, (names,)).values()), "")


def third_party_requests(annotations: Mapping[str, str]) -> dict[str, str]:
    """Returns the annotations of other load balancers that request an address or a pool."""
    return {name: value for name, value in annotations.items() if name in _REQUESTS}


def unsupported(annotations: Mapping[str, str]) -> list[str]:
    """Returns the names of other load balancers' annotations that have no effect."""
    return sorted(name for name in annotations if name.startswith(_PREFIXES) and name not in _KNOWN)


class Sharing(msgspec.Struct, frozen=True, kw_only=True):
    """What decides whether a Service can share an address.

    ``namespaces`` are the other namespaces with which it agrees to share. ``local_selector`` is None unless
    the external traffic policy is Local.
    """

    key: str
    namespace: str
    namespaces: frozenset[str]
    ports: frozenset[tuple[str, int]]
    local_selector: Mapping[str, str] | None

    def conflict_with(self, other: Sharing) -> str:
        """Returns why two Services cannot share an address, or "". The text never reveals a key."""
        if not self.key or self.key != other.key:
            return f"without the same value of the annotation {SHARING_KEY} on both Services"
        if not (self._admits(other.namespace) and other._admits(self.namespace)):
            return "between namespaces unless both Services allow it, as with metallb.io/allow-shared-ip"
        if common_ports := self.ports & other.ports:
            protocol, port = min(common_ports)
            return f"by Services that both use port {port}/{protocol}"
        is_local = self.local_selector is not None or other.local_selector is not None
        # The address is announced only by nodes with a pod, so both Services need the same pods.
        if is_local and not (
            self.local_selector
            and (self.namespace, self.local_selector) == (other.namespace, other.local_selector)
        ):
            return "with externalTrafficPolicy Local unless both Services have it and select the same pods"
        return ""

    def _admits(self, namespace: str) -> bool:
        return namespace == self.namespace or not self.namespaces.isdisjoint((namespace, ANY_NAMESPACE))


def sharing_of(service: Object) -> Sharing:
    """Reads a Service's sharing key, with the scope that the annotation's load balancer gives it."""
    annotations, spec = meta.annotations_of(service), service.get("spec") or {}
    # Keys are easy to guess, so KubeForge's own does not cross tenants.
    key, namespaces = _first_value(annotations, (SHARING_KEY,)), ""
    if not key:
        key, namespaces = _first_value(annotations, _SHARING_KEYS), ANY_NAMESPACE
    if not key:
        key, namespaces = (
            _first_value(annotations, _CILIUM_KEYS),
            _first_value(annotations, _CILIUM_NAMESPACES),
        )
    if not key and (addresses := _first_value(annotations, (_KUBE_VIP_ADDRESSES,))):
        # kube-vip has no keys: Services share by naming the same address. That must not cross tenants.
        key, namespaces = f"{_KUBE_VIP_ADDRESSES}={addresses}", ""
    return Sharing(
        key=key,
        namespace=meta.namespace_of(service),
        namespaces=frozenset(namespaces.replace(",", " ").split()),
        ports=frozenset((port.get("protocol") or "TCP", port["port"]) for port in spec.get("ports") or ()),
        local_selector=(spec.get("selector") or {}) if spec.get("externalTrafficPolicy") == "Local" else None,
    )
