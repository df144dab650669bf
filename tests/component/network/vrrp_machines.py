"""Three machines and a client on one Ethernet link, as network namespaces that run the real keepalived."""

import contextlib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.component import netns
from tests.support.waiting import eventually

ROLES = Path(__file__).parents[3] / "roles"
PORT = 7000
#: The stricter of the two keepalived units.
_UNIT = ROLES / "kube_network/templates/keepalived.service.j2"


def _keepalived_command(directory: Path) -> list[str]:
    """Runs keepalived with the unit's capabilities and read-only /run, and its PID files in a directory."""
    unit = _UNIT.read_text()
    capabilities = ",".join(["-all", *(f"+{name.lower()}" for name in re.findall(r"CAP_(\w+)", unit))])
    pid_files = re.findall(r"(--\w*pid)=/run/kube-network-keepalived/(\S+)", unit)
    return [
        *("unshare", "--mount", "sh", "-ec", 'mount --bind --read-only /run /run; exec "$@"', "sh"),
        *("setpriv", f"--bounding-set={capabilities}", "keepalived"),
        *(f"{option}={directory}/{name}" for option, name in pid_files),
    ]


def check_keepalived_configuration(space: netns.Namespace, path: Path) -> None:
    """Fails for warnings too, with which keepalived exits successfully."""
    command = ["ip", "netns", "exec", space.name, "keepalived", "--config-test", f"--use-file={path}"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (0, ""), f"exit code {result.returncode}: {result.stderr}"


class Machine:
    def __init__(self, space: netns.Namespace, name: str, address: str, directory: Path) -> None:
        self.space, self.name, self.address = space, name, address
        self.directory = directory / name
        self.directory.mkdir()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *command: str) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                ["ip", "netns", "exec", self.space.name, *command],
                stdout=log,
                stderr=log,
            )

    def start_keepalived(self, configuration: str) -> None:
        path = self.directory / "keepalived.conf"
        guard = str(ROLES / "keepalived/files/address_guard.py")
        path.write_text(configuration.replace("/etc/kubeforge/address_guard.py", guard))
        options = ("--dont-fork", "--vrrp", "--log-console", "--no-syslog", f"--use-file={path}")
        self.start("keepalived", *_keepalived_command(self.directory), *options)

    def stop(self, *names: str) -> None:
        for name in names or list(self.processes):
            process = self.processes.pop(name)
            process.terminate()
            process.wait(60)

    def address_guard_count(self) -> int:
        """The number of running address guards."""
        pids = netns.run("ip", "netns", "pids", self.space.name).split()
        return netns.run("ps", "-o", "args=", "-ww", "-p", ",".join(pids)).count("address_guard.py")

    def vrrp_states(self) -> list[str]:
        """The VRRP states that keepalived has entered so far."""
        return re.findall(r"Entering (\w+) STATE", (self.directory / "keepalived.log").read_text())

    @contextlib.contextmanager
    def dropping_packets(self, *, incoming: str = "", outgoing: str = "") -> Iterator[None]:
        """Adds a firewall that drops the packets that match the nftables expressions."""
        chains = "".join(
            f"chain {hook} {{ type filter hook {hook} priority 0; {match} drop; }}\n"
            for hook, match in (("input", incoming), ("output", outgoing))
            if match
        )
        self.space.exec("nft", "-f", "-", stdin=f"table inet fault {{\n{chains}}}\n")
        try:
            yield
        finally:
            self.space.exec("nft", "delete", "table", "inet", "fault")


class Network:
    """The machines are in the order of their priority for ``virtual_ip``."""

    def __init__(self, directory: Path, *, ipv6: bool = False) -> None:
        prefix, length = ("fd00:77::", "64 nodad") if ipv6 else ("10.77.0.", "24")
        self.virtual_ip = f"{prefix}100"
        self._family = "ip6" if ipv6 else "ip"
        self._spaces = netns.Namespaces()
        switch = self._spaces.add("switch")
        switch.ip("link add br0 up type bridge mcast_snooping 0")
        hosts = []
        for number, name in enumerate(("first", "second", "third", "client"), 1):
            space = self._spaces.add(name)
            switch.ip(
                f"link add {name} type veth peer name eth0 netns {space.name}",
                f"link set {name} master br0 up",
            )
            space.exec("sysctl", "-qw", "net.ipv6.conf.eth0.accept_dad=0")
            space.ip(f"addr add dev eth0 {prefix}{number}/{length}", "link set eth0 up")
            self._spaces.serve(space, PORT, name)
            hosts.append(Machine(space, name, f"{prefix}{number}", directory))
        *self.machines, self.client = hosts

    def vip_holders(self) -> list[str]:
        command = ("ip", "-brief", "address", "show", "to", self.virtual_ip)
        return [machine.name for machine in self.machines if machine.space.exec(*command)]

    def vip_responder(self) -> str:
        """The machine that the client reaches at the virtual IP."""
        return self.client.space.call(lambda: netns.query_server(self.virtual_ip, PORT, timeout=3))[0]

    def wait_for_holder(self, *candidates: Machine) -> None:
        """Waits until one of the candidates alone has the address, also in the client's neighbor cache."""
        names = [machine.name for machine in candidates]

        def is_settled() -> bool:
            holders = self.vip_holders()
            assert len(holders) == 1 and holders[0] in names, f"held by {holders}"
            return self.vip_responder() == holders[0]

        eventually(is_settled, f"the address on {names}", passing=(OSError, AssertionError, IndexError))

    def inject_partition(self, machine: Machine, kind: str) -> contextlib.AbstractContextManager[None]:
        peers = ", ".join(other.address for other in self.machines if other is not machine)
        incoming, outgoing = {
            "everything": ('iifname "eth0"', 'oifname "eth0"'),
            "peers": (f"{self._family} saddr {{ {peers} }}", f"{self._family} daddr {{ {peers} }}"),
            "incoming": (f"{self._family} saddr {{ {peers} }}", ""),
            "outgoing": ("", f"{self._family} daddr {{ {peers} }}"),
            "vrrp": ("meta l4proto 112", "meta l4proto 112"),
        }[kind]
        return machine.dropping_packets(incoming=incoming, outgoing=outgoing)

    def check_backup_does_not_take_over(self, kind: str) -> None:
        first, _, third = self.machines
        self.wait_for_holder(first)
        eventually(lambda: third.vrrp_states()[-1] == "BACKUP", "the third machine is a backup")
        before = len(third.vrrp_states())
        with self.inject_partition(third, kind):
            eventually(lambda: third.vrrp_states()[before:], "the third machine misses the advertisements")
            self.wait_for_holder(first)
            eventually(lambda: third.vrrp_states()[-1] == "FAULT", "the third machine stands back")

    def check_holder_is_replaced(self, kind: str) -> None:
        first, second, third = self.machines
        self.wait_for_holder(first)
        with self.inject_partition(first, kind):
            self.wait_for_holder(second, third)

    def close(self) -> None:
        for machine in self.machines:
            machine.stop()
        self._spaces.close()
