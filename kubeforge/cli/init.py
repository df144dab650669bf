"""`kubeforge init`: a commented inventory to start from."""

import re
import shlex
import socket
from pathlib import Path
from typing import Annotated

import typer

from kubeforge import errors, resources
from kubeforge.cli import common, init_from, inventories, upstream_options
from kubeforge.config import providers, upstream
from kubeforge.inventory import this_computer

DEFAULT_TEMPLATE = "templates/inventory.yml"
_PROVIDERS = (*providers.CLOUDS, "libvirt")
_FIRST_EDITS = {
    "": "Replace the example addresses of the machines and of api.vip",
    "libvirt": "Check that the hypervisor has the memory for its VMs",
    "gcp": "Set the project and region, and restrict ssh_from and api_from",
}
_CHOICES = " or ".join(", ".join(_PROVIDERS).rsplit(", ", 1))


def init(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="The file to write. With --from, the file to convert.",
            show_default="inventory.yml",
        ),
    ] = None,
    provider: Annotated[
        str,
        typer.Option(
            "--provider",
            metavar="NAME",
            help=f"Write an inventory for machines that KubeForge creates: {_CHOICES}.",
            show_default=False,
        ),
    ] = "",
    origin: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="KIND",
            help="Convert FILE from kubespray, kubeadm, k3s, k3s-ansible, rke2, rke2-ansible or k0sctl.",
            show_default=False,
        ),
    ] = "",
    corefile: Annotated[
        Path | None,
        typer.Option(
            "--corefile",
            metavar="FILE",
            help="With --from, also import DNS settings from a Corefile or CoreDNS's ConfigMap.",
            show_default=False,
        ),
    ] = None,
    output: Annotated[
        Path | None,
        typer.Option(
            "--output", "-o", metavar="FILE", help="The file to write.", show_default="inventory.yml"
        ),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Overwrite an existing file.")] = False,
    this_machine: Annotated[
        bool,
        typer.Option(
            "--this-machine",
            help="Write an inventory for a single-node cluster on this computer, without SSH.",
        ),
    ] = False,
    upstream_version: Annotated[
        str,
        typer.Option(
            "--upstream",
            metavar="VERSION",
            help="Run upstream's binaries of this Kubernetes version instead of KubeForge's components.",
            show_default=False,
        ),
    ] = "",
    upstream_path: upstream_options.PathOption = None,
    vault_password_file: inventories.VaultPasswordFileOption = None,
    ask_vault_pass: inventories.AskVaultPassOption = False,
) -> None:
    """Write a commented inventory for your machines, VMs or a cloud, or convert another installer's file."""
    if provider and provider not in _PROVIDERS:
        raise errors.ConfigError(
            [f"provider {provider} is not one of {', '.join(_PROVIDERS)}"],
            hint="leave out --provider for machines that you already have; "
            "for containers on this computer, copy the inventory in docs/tutorial.md",
        )
    if this_machine and (provider or origin):
        raise errors.ConfigError(["--this-machine cannot be combined with --provider or --from"])
    if corefile and not origin:
        raise errors.ConfigError(
            ["--corefile requires --from"], hint="run: kubeforge init --from KIND FILE --corefile FILE"
        )
    if origin and (upstream_version or upstream_path):
        raise errors.ConfigError(
            ["--upstream cannot be combined with --from"],
            hint="add the setting upstream to the converted inventory; see docs/upstream.md",
        )
    if origin:
        if provider:
            common.print_warnings(["--provider has no effect with --from, which keeps the existing machines"])
        sources = inventories.sources_from_options(
            [file] if file else [], vault_password_file, ask_vault_pass or None
        )
        init_from.write(origin, sources, output or Path("inventory.yml"), force=force, corefile=corefile)
        return
    if vault_password_file or ask_vault_pass:
        common.print_warnings(["the vault options have no effect without --from"])
    target = output or file or Path("inventory.yml")
    if file and file != target:
        common.print_warnings(
            [f"{file} is ignored, because --output names the file to write; to convert it, add --from"]
        )
    init_from.refuse_to_overwrite(target, force=force)
    binaries = upstream_options.settings_for(upstream_version, upstream_path, target)
    if binaries.version and not binaries.path:
        common.print_lines([upstream_options.CHECKSUM_HINT])
    if this_machine:
        _write_for_this_computer(target, binaries)
        return
    text = _template_for_provider(provider) if provider else resources.path(DEFAULT_TEMPLATE).read_text()
    init_from.save_with_schema(target, upstream_options.add_to_template(text, binaries))
    todo_hint = _FIRST_EDITS.get(provider, "Set the region, and restrict ssh_from and api_from")
    common.print_lines([f"Wrote {target}. {todo_hint}, then run: {init_from.plan_command(target)}"])


def _write_for_this_computer(target: Path, binaries: upstream.UpstreamSettings) -> None:
    try:
        addresses = this_computer.addresses()
    except OSError as error:
        raise errors.ConfigError([f"this computer cannot be a machine of the cluster: {error}"]) from error
    if not addresses:
        raise errors.ConfigError(
            ["this computer has no network address except loopback"], hint="connect it to a network"
        )
    label = socket.gethostname().partition(".")[0].lower()
    name = re.sub("[^a-z0-9]+", "-", label)[:63].strip("-")
    name = "node1" if name in ("", "localhost") else name
    text = resources.path("templates/local.yml").read_text()
    text = text.replace("NODE_NAME", name).replace("NODE_ADDRESS", addresses[0])
    if ":" in addresses[0]:
        text += "\n      # This computer has no IPv4 route.\n      pod_cidr: fd00:10:244::/56\n"
        text += "      service_cidr: fd00:10:96::/112\n"
    init_from.save_with_schema(target, upstream_options.add_to_template(text, binaries))
    option = "" if target == Path("inventory.yml") else f" -i {shlex.quote(str(target))}"
    common.print_lines(
        [f"Wrote {target} for the node {name} at {addresses[0]}. Install it with: kubeforge up{option}"]
    )


def _template_for_provider(provider: str) -> str:
    if provider == "libvirt":
        return resources.path("templates/libvirt.yml").read_text()
    text = resources.path("templates/cloud.yml").read_text()
    return text.replace("provider: aws", f"provider: {provider}").replace(
        "        region: eu-central-1\n", providers.CLOUDS[provider].example
    )
