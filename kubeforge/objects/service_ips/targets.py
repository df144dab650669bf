"""Decides which Services are outside their range, and which addresses they get. No I/O."""

import itertools
from collections.abc import Collection, Iterator, Mapping

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.config import families
from kubeforge.objects.service_ips import detour
from kubeforge.objects.service_ips.aliases import cluster_ips, is_alias

API_SERVICE, DNS_SERVICE = meta.ObjectKey("default", "kubernetes"), meta.ObjectKey("kube-system", "kube-dns")


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """Where Services belong.

    Addresses in `old` move to `new`, unless they are in `kept`. `fixed` has the Services that need a
    particular address, and `successors` the addresses whose Service needs one, whatever its name is.
    The rest is for detours: `pins_load_balancers` says that `metal_load_balancer` assigns external addresses,
    and `secret` is the same on all admin hosts.
    """

    old: families.Networks
    new: families.Networks
    kept: tuple[families.Network, ...] = ()
    fixed: Mapping[meta.ObjectKey, families.Address] = {}
    successors: Mapping[families.Address, families.Address] = {}
    cluster_domain: str = "cluster.local"
    pins_load_balancers: bool = False
    secret: bytes = b""

    @property
    def signer(self) -> detour.Signer:
        return detour.Signer(self.secret, (str(self.old), str(self.new)))

    def _required_address(self, key: meta.ObjectKey, address: families.Address) -> families.Address | None:
        fixed = self.fixed.get(key)
        return fixed if fixed and fixed.version == address.version else self.successors.get(address)

    def is_outdated(self, key: meta.ObjectKey, address: families.Address) -> bool:
        if fixed := self._required_address(key, address):
            return address != fixed
        is_kept = address in self.new or any(address in network for network in self.kept)
        return address in self.old and not is_kept

    def outdated_ips(self, key: meta.ObjectKey, spec: Object) -> list[families.Address]:
        return [address for address in cluster_ips(spec) if self.is_outdated(key, address)]

    def must_move(self, service: Object) -> bool:
        return not is_alias(service) and bool(
            self.signer.read(service) or self.outdated_ips(meta.key_of(service), service["spec"])
        )

    def candidates(self, key: meta.ObjectKey, address: families.Address) -> Iterator[families.Address]:
        """Yield new addresses: the one at the same position, and then from the end of the range."""
        if fixed := self._required_address(key, address):
            yield fixed
            return
        old, new = (
            next(network for network in networks.all_networks if network.version == address.version)
            for networks in (self.old, self.new)
        )
        offset, last = int(address) - int(old[0]), new.num_addresses - 2
        for position in itertools.chain([offset] if 0 < offset <= last else [], range(last, 0, -1)):
            if new[position] not in (*self.fixed.values(), *self.successors.values()):
                yield new[position]

    def new_ips(
        self,
        key: meta.ObjectKey,
        spec: Object,
        used: Collection[families.Address],
        earlier: Collection[families.Address] = (),
    ) -> list[families.Address]:
        """Return a Service's next cluster IPs. It gets `earlier` ones back if they fit.

        Raises: errors.VerifyError.
        """

        def choose(address: families.Address) -> families.Address:
            if not self.is_outdated(key, address):
                return address
            required = self._required_address(key, address)
            preferred = (
                ip
                for ip in earlier
                if ip.version == address.version and not self.is_outdated(key, ip) and required in (None, ip)
            )
            for candidate in itertools.chain(preferred, self.candidates(key, address)):
                if candidate not in used:
                    return candidate
            raise errors.VerifyError(
                f"{self.new} has no free address for Service {key}",
                hint="delete a Service that has one, and run kubeforge up again",
            )

        return list(map(choose, cluster_ips(spec)))
