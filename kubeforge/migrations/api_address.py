"""Changes `api.host`, `api.port` and `api.vip`."""

import contextlib
import shlex
import socket
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from control_plane.client import config
from kubeforge import api_session, errors
from kubeforge.config import api_endpoint
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import playbooks
from kubeforge.inventory import clouds, members, model
from kubeforge.migrations import interface
from kubeforge.preflight import facts
from kubeforge.state import local as states

PLAYBOOK = "playbooks/virtual_ip.yml"
READY_SECONDS = 60.0
"""How long the new address gets to respond."""
_CONNECT_SECONDS = 5.0
_CONNECT_ATTEMPTS = 3


class ApiAddress(interface.Kind):
    name = api_endpoint.MIGRATION

    def wanted(self, inventory: model.Inventory) -> interface.Values:
        api = inventory.settings.api
        return api_endpoint.to_values(inventory.api_url, str(api.vip or ""), api.vip_interface)

    def running(
        self, inventory: model.Inventory, members: Mapping[str, facts.Facts]
    ) -> interface.Values | None:
        if clouds.is_cloud_provider(inventory.settings):
            return None  # The address belongs to the cloud's load balancer.
        urls = [fact.api.url for fact in members.values() if api_endpoint.is_url(fact.api.url)]
        if not urls:
            return None
        # A machine that is ahead of the others does not decide.
        url = next((url for url in urls if url != inventory.api_url), inventory.api_url)
        api, vip = inventory.settings.api, _running_vip(inventory, members, url)
        holders = {name: fact for name, fact in members.items() if vip and fact.api.vip == vip}
        if vip == str(api.vip or ""):
            return api_endpoint.to_values(url, vip, api.vip_interface)
        other_interfaces = (
            fact.api.interface
            for name, fact in holders.items()
            if (machine := inventory.find_machine(name))
            and fact.api.interface != fact.host.interface_of(machine.address)
        )
        return api_endpoint.to_values(url, vip, next(other_interfaces, ""))

    def with_values(self, inventory: model.Inventory, values: interface.Values) -> model.Inventory:
        api = msgspec.structs.replace(
            api_endpoint.from_values(values), extra_sans=inventory.settings.api.extra_sans
        )
        settings = msgspec.structs.replace(inventory.settings, api=api)
        return msgspec.structs.replace(inventory, settings=settings).derive(is_api_moving=True)

    def takes_steps(
        self, change: interface.Change, inventory: model.Inventory, state: states.ClusterState
    ) -> bool:
        """Return whether the old address works, and can keep working beside the new one."""
        old, new = api_endpoint.from_values(change.old), api_endpoint.from_values(change.new)
        remaining = {machine.address for machine in inventory.machines}
        leaving = [member for member in members.read(state).values() if member.address not in remaining]
        if any(member.address == old.host for member in leaving):
            return False
        if not old.vip and any("load_balancer" in member.groups for member in leaving):
            return False  # They may have had a virtual IP, which moves to other machines.
        api_servers = {machine.address for machine in inventory.control_plane}
        secure_port = inventory.settings.component_flags.get("kube-apiserver", {}).get("secure-port")
        is_direct = {old.host, new.host} <= api_servers or secure_port == str(new.port)
        if is_direct and old.port != new.port and not inventory.load_balancer:
            return False  # An API server has only one port.
        if old.vip and not new.vip and (old.host, old.port) == (new.host, new.port):
            with contextlib.suppress(OSError):
                if str(old.vip) not in _resolve(old.host):
                    return False  # No client uses the virtual IP.
        return _accepts_connections(old.host, old.port)

    def problems(
        self,
        change: interface.Change,
        inventory: model.Inventory,
        state: states.ClusterState,
        members: Mapping[str, facts.Facts],
        consent: Consent = NO_CONSENT,
    ) -> Iterator[str]:
        old, new = api_endpoint.from_values(change.old), api_endpoint.from_values(change.new)
        if new.vip and new.vip != old.vip:
            for name, fact in members.items():
                if fact.host.interface_of(str(new.vip)) and fact.api.vip != str(new.vip):
                    yield (
                        f"{name}: something else, such as a static pod with keepalived or kube-vip, holds "
                        f"api.vip {new.vip}; first move the API to an unused api.vip, then stop that "
                        f"program, and then return to {new.vip}"
                    )

    def steps(self, change: interface.Change, inventory: model.Inventory) -> Sequence[interface.Step]:
        return (
            interface.Step(
                name="add",
                phase="add",
                description="serve both addresses; the API servers restart one at a time for a certificate "
                "that names both",
                before=_reload_virtual_ips,
                after=_wait_for_new_address,
            ),
            interface.Step(
                name="move",
                phase="move",
                description="restart the services on each machine with the new address; pods keep running",
                before=_reload_virtual_ips,
                after=_require_name_has_moved,
            ),
            interface.Step(
                name="remove",
                phase="remove",
                description="stop serving the old address",
                before=_reload_virtual_ips,
                until="builtin_objects",
            ),
        )

    def follow_ups(self, change: interface.Change, inventory: model.Inventory) -> Iterator[str]:
        if change.old[api_endpoint.URL] != (url := change.new[api_endpoint.URL]):
            name = inventory.settings.name
            yield (
                "Every kubeconfig except the admin.conf of the state directory needs the API's new address, "
                "including its copies and those from kubeforge kubeconfig. Credentials stay valid. Their "
                f"users run: {shlex.join(['kubectl', 'config', 'set-cluster', name, f'--server={url}'])}"
            )


def _running_vip(inventory: model.Inventory, members: Mapping[str, facts.Facts], url: str) -> str:
    """Return the virtual IP in use. Earlier releases left keepalived's files on former load balancers."""
    configured = [fact.api.vip for fact in members.values() if fact.api.vip]
    held = [
        fact.api.vip for fact in members.values() if fact.api.vip and fact.host.interface_of(fact.api.vip)
    ]
    wanted, host = str(inventory.settings.api.vip or ""), url.removeprefix("https://").rpartition(":")[0]
    if url != inventory.api_url:
        return host.strip("[]") if host.strip("[]") in configured else next(iter([*held, *configured]), "")
    if wanted in configured:
        return wanted
    # A run with --limit may not have asked any load balancer.
    is_known = any(machine.name in members for machine in inventory.load_balancer)
    return next(iter(held), "" if is_known else wanted)


def _resolve(host: str) -> set[str]:
    """Raises: OSError."""
    return {str(entry[4][0]) for entry in socket.getaddrinfo(host, None)}


def _accepts_connections(host: str, port: int) -> bool:
    for _ in range(_CONNECT_ATTEMPTS):
        try:
            socket.create_connection((host, port), _CONNECT_SECONDS).close()
        except OSError:
            continue
        return True
    return False


def _reload_virtual_ips(run: interface.Run) -> None:
    """Give all load balancers the step's virtual IPs at the same time.

    keepalived ignores a peer that advertises another address, so in a rollout each would take it.
    """
    old, new = (api_endpoint.from_values(values).vip for values in (run.change.old, run.change.new))
    if old and new and old != new:
        playbooks.run(
            run.inventory, run.state, {}, run.reporter.step, playbook=PLAYBOOK, log_name="virtual-ip"
        )


def _wait_for_new_address(run: interface.Run) -> None:
    """Check that the new address leads to this cluster, before any client gets it."""
    url = run.change.new[api_endpoint.URL]
    settings = msgspec.structs.replace(
        config.load_kubeconfig(str(run.state.super_admin_kubeconfig)), server=url
    )

    run.reporter.step("", f"waiting for the API at {url}")
    try:
        api_session.run(
            settings,
            lambda api: api_session.wait_for_api_ready(api, READY_SECONDS),
            patience=api_session.Patience.BRIEF,
        )
    except api_session.ApiError as error:
        raise errors.VerifyError(
            f"the API does not respond at its new address {url}: {error.reason}",
            hint="all clients still use the old address; correct the DNS record, load balancer or firewall, "
            "or put the old values back, and run kubeforge up again",
        ) from error


def _require_name_has_moved(run: interface.Run) -> None:
    """Keep the old virtual IP for as long as `api.host` leads to it."""
    old, new = api_endpoint.from_values(run.change.old), api_endpoint.from_values(run.change.new)
    if not old.vip or old.vip == new.vip:
        return
    try:
        addresses = _resolve(new.host)
    except OSError as error:
        raise errors.VerifyError(
            f"api.host {new.host} cannot be resolved: {error}",
            hint="correct that, and run kubeforge up again",
        ) from error
    if str(old.vip) in addresses:
        raise errors.VerifyError(
            f"api.host {new.host} still leads to the old virtual IP {old.vip}, which is about to be removed",
            hint="change the DNS record, wait until caches have expired, and run kubeforge up again",
        )
