"""The platform suite's machines and inventory, and what their administrator does with them.

| variable | meaning |
| --- | --- |
| PLATFORM_SOURCES | a directory with `charts/`, `manifests/` and `images/`, instead of the official ones |
| PLATFORM_PLUGIN | `calico`, or `cilium` |
| PLATFORM_PRODUCTS | the modules in `products/` to install, separated by spaces |
"""

import contextlib
import importlib
import os
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

import pytest
import yaml

from tests.e2e import machines
from tests.e2e.cluster import REPOSITORY, Cluster, Object, kubeforge_command, run
from tests.platform_stack.mirror import Mirror
from tests.platform_stack.stack import CONTROL_PLANE, PREFIX, WORKERS, Stack

NAME = "platform"
PRODUCTS = ("monitoring", "cert_manager", "postgres", "velero", "gitops", "kyverno")
COMMAND_SECONDS = 3600
_MIRROR_PORT = 15000
#: The administrator's own rules.
_FIREWALL = """
iptables -w -A INPUT -i lo -j ACCEPT
iptables -w -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -w -A INPUT -p tcp --dport 22 -j ACCEPT
iptables -w -P INPUT DROP
iptables -w -P FORWARD DROP
"""


@dataclass
class Site:
    stack: Stack
    servers: machines.Servers
    #: The CNI plugin comes first. Without any, the cluster has the built-in network.
    products: list[ModuleType]

    def write_inventory(self, workers: Object = WORKERS, **extra_settings: object) -> None:
        settings = {
            "hardening": "baseline",
            "network": self.products[0].SETTINGS if self.products else {},
            "monitoring": {"enabled": True},
        }
        self.write_default_inventory(workers, **settings | extra_settings)

    def write_default_inventory(self, workers: Object, **extra_settings: object) -> None:
        """Only the products, and the settings that they need on these machines."""
        settings = {
            "name": NAME,
            "cgroup_driver": "cgroupfs",
            "gateway": {"enabled": True},
            "registries": {
                "*": {"mirrors": [f"http://{self.stack.host_address}:{_MIRROR_PORT}"], "fallback": False}
            },
            "addons": [addon for product in self.products for addon in product.addons(self.stack)],
            **extra_settings,
        }
        groups = {
            group: {"hosts": {name: {"ansible_host": address} for name, address in hosts.items()}}
            for group, hosts in {"control_plane": CONTROL_PLANE, "workers": workers}.items()
            if hosts
        }
        inventory = {"all": {"vars": {"kubeforge": settings}, "children": groups}}
        self.servers.add_connection_settings(inventory)
        self.stack.cluster = Cluster(self.stack.directory, NAME, inventory)
        # Chart values have `{{ }}` that Ansible must not evaluate.
        self.stack.cluster.inventory.write_text(
            yaml.dump(inventory, Dumper=_InventoryDumper, sort_keys=False)
        )

    def kubeforge(self, *arguments: str | Path, program: Sequence[str] = ()) -> str:
        """Runs a long command of this release, or of the one whose ``program`` is given."""
        with timed(" ".join(map(str, arguments))):
            command = program or kubeforge_command()
            result = run(*command, *arguments, "-i", self.stack.cluster.inventory, seconds=COMMAND_SECONDS)
        return result.stdout + result.stderr

    def use_everything(self) -> None:
        """Uses all products at the same time, as a cluster's tenants do."""

        def use(product: ModuleType) -> None:
            with timed(f"round {self.stack.round}: {product.__name__.rpartition('.')[2]}"):
                product.use(self.stack)

        with ThreadPoolExecutor(len(self.products) or 1) as pool:
            outcomes = [pool.submit(use, product) for product in self.products]
        failures = [failure for outcome in outcomes if (failure := outcome.exception())]
        self.stack.round += 1
        if failures:
            raise BaseExceptionGroup("products that do not work", failures)

    def journal_lines(self, pattern: str, since: float = 0) -> list[str]:
        """The lines in all machines' journals that match a regular expression."""
        script = f"journalctl --quiet --since @{since:.0f} | grep -E '{pattern}' || true"
        return [
            line for name in self.servers.addresses for line in self.servers.shell(name, script).splitlines()
        ]


class _InventoryDumper(yaml.SafeDumper):
    def represent_text(self, text: str) -> yaml.Node:
        return self.represent_scalar("!unsafe", text) if "{{" in text else self.represent_str(text)


_InventoryDumper.add_representer(str, _InventoryDumper.represent_text)


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    started_at = time.monotonic()
    try:
        yield
    finally:
        print(f"{what}: {time.monotonic() - started_at:.0f} s", flush=True)


@contextlib.contextmanager
def prepare_site(
    directory: Path, product_names: Sequence[str] | None = None, workers: Object = WORKERS
) -> Iterator[Site]:
    """Starts the machines with their firewalls, and the registry mirror.

    Without ``product_names``, the environment selects the products.
    """
    sources = Path(path).resolve() if (path := os.environ.get("PLATFORM_SOURCES")) else None
    if product_names is None:
        plugin = os.environ.get("PLATFORM_PLUGIN") or "calico"
        product_names = [plugin, *os.environ.get("PLATFORM_PRODUCTS", " ".join(PRODUCTS)).split()]
    products = [importlib.import_module(f"tests.platform_stack.products.{name}") for name in product_names]
    images = (sources or directory) / "images"
    images.mkdir(exist_ok=True)
    addresses = CONTROL_PLANE | workers
    with (
        machines.provision_servers(
            directory, f"{NAME}-servers", f"{PREFIX}.0/24", addresses, mirror=True
        ) as servers,
        contextlib.ExitStack() as cleanup,
    ):
        stack = Stack(directory, sources, cleanup)
        (directory / "helm").symlink_to(REPOSITORY / ".cache/bin/helm-4.3")
        cleanup.enter_context(pytest.MonkeyPatch.context()).setenv("PATH", str(directory), prepend=os.pathsep)
        cleanup.callback(
            Mirror(images, stack.host_address, _MIRROR_PORT, pulls=bool(products) and not sources).close
        )
        for name in addresses:
            servers.shell(name, _FIREWALL)
        yield Site(stack, servers, products)
