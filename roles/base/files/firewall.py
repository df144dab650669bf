# Written by KubeForge; `kubeforge up` writes it again.
"""Opens the cluster's ports in a host firewall that would otherwise drop them.

Docker, ufw and firewalld drop what they do not know, and a table of our own could not take that back. So our
rules go into their firewall, after the administrator's rules and before its default verdict. The program
needs only the standard library, because load balancers have no KubeForge services.

Usage: firewall.py CONFIGURATION start|watch [SECONDS]|remove
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

PREFIX = "KUBEFORGE-"
IPTABLES = {4: "iptables", 6: "ip6tables"}
METADATA_TABLE = "inet kubeforge-metadata"
METADATA = {4: "169.254.169.254, 168.63.129.16, 100.100.100.200", 6: "fd00:ec2::254, fd20:ce::254"}
"""The clouds' metadata services. Some of these addresses are also name servers, which pods may use."""
FIREWALLD = Path("/etc/firewalld")
_CATCH_ALL = re.compile(
    r"""(?:! -i lo |-m comment --comment (?:".*"|\S+) |-m \w+ --(?:ct)?state \S*NEW\S* )*-[jg] (\S+).*"""
)
_DENY_TARGETS = re.compile(r"DROP|REJECT|ufw6?-after-logging-\w+")
"""ufw logs every packet that gets as far as its logging chain as blocked."""
_GENERATED_CHAIN_PREFIXES = ("KUBE", "cali-", "CILIUM", "CNI-", "DOCKER")
_ZONE_SETTINGS = {
    "interfaces": "--change-interface",
    "sources": "--add-source",
    "services": "--add-service",
    "ports": "--add-port",
    "protocols": "--add-protocol",
}
Chains = dict[str, list[str]]


class Rule(NamedTuple):
    """Traffic to accept from the address groups `sources`, and with `public` from all addresses."""

    protocol: str
    ports: str = ""
    sources: tuple[str, ...] = ()
    destination: str = ""
    public: bool = False


class Configuration(NamedTuple):
    """`forward` has the pod CIDRs whose traffic the machine routes."""

    addresses: dict[str, list[str]]
    rules: list[Rule]
    forward: list[str]
    block_metadata: list[str]

    @classmethod
    def read(cls, path: Path) -> Configuration:
        data = json.loads(path.read_text())
        rules = [Rule(**{key: rule[key] for key in Rule._fields if key in rule}) for rule in data["rules"]]
        return cls(data["groups"], rules, data["forward"], data["block_metadata"])

    def for_ip_version(self, version: int) -> Configuration:
        """Return the part for one IP version, which is empty if the cluster does not use it."""
        addresses = {name: _filter_by_ip_version(group, version) for name, group in self.addresses.items()}
        is_used = any(addresses.values()) or (version == 4 and not any(self.addresses.values()))
        rules = [
            rule._replace(sources=tuple(name for name in rule.sources if addresses.get(name)))
            for rule in self.rules
            if is_used and (not rule.destination or _filter_by_ip_version([rule.destination], version))
        ]
        used_addresses = {name: addresses[name] for rule in rules for name in rule.sources}
        return Configuration(
            used_addresses,
            rules,
            _filter_by_ip_version(self.forward, version),
            _filter_by_ip_version(self.block_metadata, version),
        )


NOTHING = Configuration({}, [], [], [])


def _filter_by_ip_version(addresses: list[str], version: int) -> list[str]:
    return [address for address in addresses if (":" in address) == (version == 6)]


def _run_command(*command: str, text: str | None = None) -> str:
    return subprocess.run(command, input=text, capture_output=True, text=True, check=True).stdout


def _iptables_protocol(rule: Rule, version: int) -> str:
    return "ipv6-icmp" if (rule.protocol, version) == ("icmp", 6) else rule.protocol


# -- iptables, which Docker and ufw also use


def read_chains(program: str) -> Chains:
    """Return the rules of the filter table, without their leading `-A CHAIN`."""
    chains: Chains = {"INPUT": [], "FORWARD": []}
    for line in _run_command(program, "--wait", "-S").splitlines():
        option, chain, rule = (*line.split(" ", 2), "", "")[:3]
        if option == "-N":
            chains[chain] = []
        elif option == "-A":
            chains.setdefault(chain, []).append(rule)
    return chains


def allowed_ports(chains: Chains) -> set[str]:
    """Return the incoming ports that the administrator's own rules allow for some sources."""
    ports: set[str] = set()
    pending_chains, visited = ["INPUT"], {"INPUT"}
    while pending_chains:
        for rule in chains[pending_chains.pop()]:
            target = "".join(re.findall(r"(?:^| )-[jg] (\S+)", rule)[-1:])
            if target.startswith(_GENERATED_CHAIN_PREFIXES):
                continue
            if target in chains and target not in visited:
                visited.add(target)
                pending_chains.append(target)
            if (match := re.search(r"(?<!! )--dports? (\S+)", rule)) and "accept" in target.lower():
                ports.update(match[1].replace(":", "-").split(","))
    return ports


def default_verdict(chains: Chains, chain: str) -> tuple[str, int] | None:
    """Return the chain and index of the first rule that denies all remaining packets, if there is one."""
    for index, rule in enumerate(rule for rule in chains[chain] if not rule.startswith(f"-j {PREFIX}")):
        if rule.endswith("-j RETURN") and chain not in ("INPUT", "FORWARD"):
            break  # This chain passes some packets back, as ufw-not-local does, so it is not the default.
        if match := _CATCH_ALL.fullmatch(rule):
            if _DENY_TARGETS.fullmatch(match[1]):
                return chain, index
            if match[1] in chains and (nested_verdict := default_verdict(chains, match[1])):
                return nested_verdict
            if match[1] == "RETURN":
                break
    return None


def build_desired_chains(family: Configuration, version: int, present: Chains) -> Chains:
    """Return our chains. A port that the administrator allows for certain sources is never public."""
    input_rules, restricted_ports = [], allowed_ports(present)
    for rule in family.rules:
        match = f"-p {_iptables_protocol(rule, version)} "
        match += f"--dport {rule.ports.replace('-', ':')} " if rule.ports else ""
        match += f"-d {rule.destination} " if rule.destination else ""
        input_rules += [f"{match}-j {PREFIX}{name.upper()}" for name in rule.sources]
        if rule.public and rule.ports not in restricted_ports:
            input_rules.append(f"{match}-j ACCEPT")
    forward_rules = [f"{direction} {pods} -j ACCEPT" for pods in family.forward for direction in ("-s", "-d")]
    chains = {}
    for hook, rules, other_hook in (
        ("INPUT", input_rules, "! --dst-type"),
        ("FORWARD", forward_rules, "--dst-type"),
    ):
        # One of the administrator's chains can get the packets of both hooks.
        is_nested = (default_verdict(present, hook) or (hook,))[0] != hook
        if rules:
            chains[PREFIX + hook] = [f"-m addrtype {other_hook} LOCAL -j RETURN"] * is_nested + rules
    for name, group in family.addresses.items():
        sources = (f"-s {address} -j ACCEPT" for address in group)
        chains[PREFIX + name.upper()] = ["-m conntrack --ctstate ESTABLISHED -j ACCEPT", *sources]
    return chains


def iptables_changes(chains: Chains, wanted: Chains) -> list[str]:
    """Return the lines for iptables-restore, or none if our chains are complete and in their places."""
    existing_chains = {name: rules for name, rules in chains.items() if name.startswith(PREFIX)}
    jumps = {
        (chain, index, rule)
        for chain, rules in chains.items()
        for index, rule in enumerate(rules)
        if rule.startswith(f"-j {PREFIX}")
    }
    desired_jumps: set[tuple[str, int, str]] = set()
    for hook in ("INPUT", "FORWARD"):
        if PREFIX + hook in wanted:
            end = sum(not rule.startswith(f"-j {PREFIX}") for rule in chains[hook])
            chain, index = default_verdict(chains, hook) or (hook, end)
            # Both hooks can end in the same chain, where the second jump then follows the first.
            desired_jumps.add(
                (chain, index + sum(jump[0] == chain for jump in desired_jumps), f"-j {PREFIX}{hook}")
            )
    # iptables prints rules in another spelling, so they are only counted.
    sizes = [
        {name: len(rules) for name, rules in chain_set.items()} for chain_set in (existing_chains, wanted)
    ]
    if jumps == desired_jumps and sizes[0] == sizes[1]:
        return []
    return [
        *(f":{name} -" for name in existing_chains | wanted),
        *(f"-A {name} {rule}" for name, rules in wanted.items() for rule in rules),
        *(f"-D {chain} {rule}" for chain, _, rule in jumps),
        *(f"-I {chain} {index + 1} {rule}" for chain, index, rule in sorted(desired_jumps)),
        *(f"-X {name}" for name in existing_chains.keys() - wanted.keys()),
    ]


def apply_iptables(configuration: Configuration, *, force: bool) -> bool:
    """Return whether rules were written. Without `force`, that happens only if some are out of place."""
    has_changed = False
    for version, program in IPTABLES.items():
        family = configuration.for_ip_version(version)
        is_needed = bool(family.rules or family.forward)
        if not shutil.which(program) or not (force or is_needed):
            continue
        try:
            chains = read_chains(program)
        except subprocess.CalledProcessError:
            if is_needed:
                raise
            continue  # The kernel may lack this IP version.
        desired_chains = build_desired_chains(family, version, chains)
        if force:
            chains |= {name: [] for name in chains if name.startswith(PREFIX)}
        if lines := iptables_changes(chains, desired_chains):
            _run_command(
                f"{program}-restore", "--wait", "--noflush", text="\n".join(["*filter", *lines, "COMMIT\n"])
            )
            has_changed = True
    return has_changed


# -- firewalld, which keeps its rules itself


def firewalld_files(configuration: Configuration, restricted: set[str]) -> dict[str, str]:
    """Return ipsets and policies by their paths. A positive priority puts a policy after the zones' rules."""
    files: dict[str, str] = {}
    rules: dict[str, list[str]] = {"HOST": [], "ANY": []}
    for version in IPTABLES:
        family, start = configuration.for_ip_version(version), f'<rule family="ipv{version}">'
        for name, group in family.addresses.items():
            networks: Any = (ipaddress.ip_network(address, strict=False) for address in group)
            entries = "".join(
                f"<entry>{network}</entry>" for network in ipaddress.collapse_addresses(networks)
            )
            option = f'<option name="family" value="{"inet6" if version == 6 else "inet"}"/>'
            files[f"ipsets/kubeforge-{name}{version}.xml"] = (
                f'<ipset type="hash:net">{option}{entries}</ipset>'
            )
        for rule in family.rules:
            match = f'<destination address="{rule.destination}"/>' if rule.destination else ""
            if rule.ports:
                match += f'<port port="{rule.ports}" protocol="{rule.protocol}"/>'
            elif rule.protocol != "all":
                match += f'<protocol value="{_iptables_protocol(rule, version)}"/>'
            sources = [f'<source ipset="kubeforge-{name}{version}"/>' for name in rule.sources]
            sources += [""] if rule.public and rule.ports not in restricted else []
            rules["HOST"] += [f"{start}{source}{match}<accept/></rule>" for source in sources]
        for pods in family.forward:
            selectors = (f'<{direction} address="{pods}"/>' for direction in ("source", "destination"))
            rules["ANY"] += [f"{start}{selector}<accept/></rule>" for selector in selectors]
    for egress, name in (("HOST", "input"), ("ANY", "forward")):
        if rules[egress]:
            zones = f'<ingress-zone name="ANY"/><egress-zone name="{egress}"/>'
            lines = ['<policy priority="32000" target="CONTINUE">', zones, *rules[egress], "</policy>"]
            files[f"policies/kubeforge-{name}.xml"] = "\n".join(lines)
    return files


def zone_options(listing: str) -> Iterator[tuple[str, str]]:
    """Yield the options of firewall-cmd that recreate what `--list-all-zones` shows."""
    zone = ""
    for line in filter(str.strip, listing.splitlines()):
        key, _, values = line.strip().partition(":")
        if not line[0].isspace():
            zone = f"--zone={line.split()[0]}"
        elif line.strip().startswith("rule "):
            yield zone, f"--add-rich-rule={line.strip()}"
        elif key in _ZONE_SETTINGS:
            yield from ((zone, f"{_ZONE_SETTINGS[key]}={value}") for value in values.split())


def apply_firewalld(configuration: Configuration) -> None:
    """New policies need a reload, which would discard what was added only at runtime. That is put back."""
    existing_files = {
        str(path.relative_to(FIREWALLD)): path.read_text() for path in FIREWALLD.glob("*/kubeforge-*")
    }
    is_running = shutil.which("firewall-cmd") and _command_succeeds("firewall-cmd", "--state")
    zones = _run_command("firewall-cmd", "--list-all-zones") if is_running else ""
    restricted_ports = set(re.findall(r'port port="([0-9-]+)" protocol="tcp".* accept', zones))
    desired_files = firewalld_files(configuration, restricted_ports) if FIREWALLD.is_dir() else {}
    if desired_files == existing_files:
        return
    for name in existing_files.keys() - desired_files.keys():
        (FIREWALLD / name).unlink()
    for name, text in desired_files.items():
        (FIREWALLD / name).parent.mkdir(exist_ok=True)
        (FIREWALLD / name).with_suffix(".new").write_text(text)
        (FIREWALLD / name).with_suffix(".new").replace(FIREWALLD / name)
    if is_running:
        _run_command("firewall-cmd", "--reload")
        reloaded_options = set(zone_options(_run_command("firewall-cmd", "--list-all-zones")))
        for options in zone_options(zones):
            if options not in reloaded_options:
                _run_command("firewall-cmd", *options)


def _command_succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


# -- the metadata service, which a table of our own blocks for pods


def block_metadata_service(configuration: Configuration) -> None:
    rules = [
        f"{ip} saddr {pods} {ip} daddr {{ {METADATA[version]} }} tcp dport != 53 reject with tcp reset"
        for version, ip in ((4, "ip"), (6, "ip6"))
        for pods in _filter_by_ip_version(configuration.block_metadata, version)
    ]
    if rules:
        hook = "type filter hook forward priority filter; policy accept;"
        table = "\n".join([f"table {METADATA_TABLE} {{", "chain forward {", hook, *rules, "}", "}"])
        _run_command(
            "nft", "--file", "-", text=f"table {METADATA_TABLE}\ndelete table {METADATA_TABLE}\n{table}\n"
        )
    elif shutil.which("nft"):
        _command_succeeds("nft", "delete", "table", *METADATA_TABLE.split())


def _is_metadata_blocked() -> bool:
    with contextlib.suppress(subprocess.CalledProcessError):
        return "reject" in _run_command("nft", "list", "table", *METADATA_TABLE.split())
    return False


def start(configuration: Configuration, directory: Path) -> None:
    apply_firewalld(configuration)
    # Release 0.3 and earlier have a script that put the cluster into firewalld's zone `trusted`.
    if (previous_script := directory / "firewall.sh").exists():
        _command_succeeds("/bin/sh", str(previous_script), "stop")
        previous_script.unlink()
    block_metadata_service(configuration)
    apply_iptables(configuration, force=True)


def watch(configuration: Configuration, seconds: float) -> None:
    """Restore our rules after a flush, and move them behind rules that the administrator has added."""
    while True:
        time.sleep(seconds)
        try:
            if configuration.block_metadata and not _is_metadata_blocked():
                block_metadata_service(configuration)
                print("restored the rules that block the metadata service", flush=True)
            if apply_iptables(configuration, force=False):
                print("another program changed the firewall; put the cluster's rules back", flush=True)
        except subprocess.CalledProcessError as error:
            print(f"{error.cmd[0]} failed and will be retried: {error.stderr.strip()}", flush=True)


def main(path: str, action: str, seconds: str = "5") -> None:
    os.environ["LC_ALL"] = "C"
    try:
        if action == "watch":
            watch(Configuration.read(Path(path)), float(seconds))
        start(NOTHING if action == "remove" else Configuration.read(Path(path)), Path(path).parent)
    except subprocess.CalledProcessError as error:
        sys.exit(f"{' '.join(error.cmd)} failed: {error.stderr.strip()}")


if __name__ == "__main__":
    main(*sys.argv[1:])
