"""A directory and a command recorder that stand in for a machine with open-iscsi."""

import re
from pathlib import Path

from control_plane.component_base.subprocesses import CommandError

IQN = "iqn.2026-01.test:disk"
PORTALS = ("10.0.0.1:3260", "10.0.0.2:3260")
SECRET = {
    "node.session.auth.username": "node",
    "node.session.auth.password": "very secret",
    "discovery.sendtargets.auth.username": "finder",
    "discovery.sendtargets.auth.password": "quite secret",
}


class Machine:
    """Records commands and imitates open-iscsi, mount and udev.

    The portals in ``dead_portals`` do not respond. ``finders`` has the passwords used for target discovery.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.commands: list[str] = []
        self.mounted: set[str] = set()
        self.sessions: set[str] = set()
        self.dead_portals: set[str] = set()
        self.finders: set[str] = set()
        self.blkid_output = b"TYPE=ext4\n"
        (root / "dev/disk/by-path").mkdir(parents=True)
        (root / "etc/iscsi").mkdir(parents=True)

    async def __call__(self, *command: str, timeout: float = 0) -> bytes:
        self.commands.append(" ".join(command).replace(str(self.root), ""))
        if command[0] == "mount":
            self.mounted.add(command[-1])
        elif command[0] == "umount":
            self.mounted.discard(command[-1])
        elif command[0] == "blkid":
            return self.blkid_output
        elif command[0] == "iscsiadm":
            return self._iscsiadm(command)
        return b""

    def _iscsiadm(self, command: tuple[str, ...]) -> bytes:
        if command[1:] == ("-m", "session"):
            if not self.sessions:
                raise CommandError(command, 21, "iscsiadm: No active sessions.")
            rows = sorted(f"tcp: [1] {portal},1 {IQN} (non-flash)\n" for portal in self.sessions)
            return "".join(rows).encode()
        if command[2] == "iface":
            return b"# BEGIN RECORD\niface.iscsi_ifacename = default\niface.transport_name = tcp\n"
        portal = command[command.index("-p") + 1]
        address, _, port = portal.rpartition(":")
        if "--discover" in command:
            text = (self.root / f"etc/iscsi/send_targets/{address},{port}/st_config").read_text()
            self.finders.update(re.findall(r"discovery.sendtargets.auth.password = (.*)", text))
            if portal in self.dead_portals:
                raise CommandError(command, 4, "connection timed out")
            self._write_iscsi_record(
                f"nodes/{IQN}/{address},{port},1/{command[command.index('-I') + 1]}", "node"
            )
        elif command[2] == "discoverydb" and command[-1] == "new":
            self._write_iscsi_record(f"send_targets/{address},{port}/st_config", "discovery")
        elif "--login" in command:
            self.sessions.add(portal)
            (self.root / f"dev/disk/by-path/ip-{portal}-iscsi-{IQN}-lun-7").touch()
        elif "--logout" in command:
            if portal not in self.sessions:
                raise CommandError(command, 21, "No matching sessions found")
            self.sessions.discard(portal)
            (self.root / f"dev/disk/by-path/ip-{portal}-iscsi-{IQN}-lun-7").unlink()
        return b""

    def _write_iscsi_record(self, name: str, kind: str) -> None:
        path = self.root / "etc/iscsi" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        settings = f"{kind}.name = x\nnode.session.auth.authmethod = None\n"
        path.write_text(f"# BEGIN RECORD 2.1\n{settings}# END RECORD\n")
