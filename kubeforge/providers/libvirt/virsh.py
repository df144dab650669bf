"""Runs `virsh` against one hypervisor, and turns its failures into errors with a remedy."""

import os
import subprocess
from xml.etree import ElementTree

from kubeforge.providers import interface

INSTALL_COMMAND = "apt install libvirt-daemon-system qemu-system-x86 qemu-utils dnsmasq-base"
_CONNECTION_HINTS = (
    ("Host key verification failed", "connect to the hypervisor once with ssh, and verify its host key"),
    ("Permission denied (", "load a key that the hypervisor accepts into the SSH agent: ssh-add"),
    ("ssh: ", "check libvirt.uri, and that ssh reaches the hypervisor"),
    *(
        (text, "add your user to the group libvirt on the hypervisor, and log in again")
        for text in ("Permission denied", "authentication", "access denied")
    ),
    ("", f"install libvirt on the hypervisor ({INSTALL_COMMAND}), and start it: systemctl start libvirtd"),
)


def hint_for_error(reason: str) -> str:
    """Return what to do about a command that the hypervisor rejected with this message."""
    fix = "fix this on the hypervisor"
    if "failed to initialize kvm: permission denied" in reason.lower():
        fix = "let QEMU's user open /dev/kvm on the hypervisor (usually group kvm, mode 0660)"
    return f"{fix} and run the command again, which continues where it stopped"


class Virsh:
    """A client of one hypervisor. Any method may raise interface.ProvisionError."""

    def __init__(self, uri: str) -> None:
        self.uri = uri

    def run(self, *arguments: str, stdin: str = "", machine: str = "", timeout: float = 300) -> str:
        """Run one command and return its output."""
        try:
            result = subprocess.run(
                ["virsh", "--quiet", "--connect", self.uri, *arguments],
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=timeout,
                check=False,
                env={**os.environ, "LC_ALL": "C"},
            )
        except FileNotFoundError as error:
            raise interface.ProvisionError(
                "provider libvirt needs virsh, which is not installed on this computer",
                hint=f"run: apt install libvirt-clients; and on the hypervisor: {INSTALL_COMMAND}",
            ) from error
        except subprocess.TimeoutExpired as error:
            raise interface.ProvisionError(
                f"libvirt at {self.uri} did not respond within {timeout:.0f} s", machine=machine
            ) from error
        if result.returncode == 0:
            return result.stdout
        reason = "; ".join(
            line.removeprefix("error: ") for line in result.stderr.splitlines() if line.strip()
        )
        _, connect_marker, cause = reason.partition("failed to connect to the hypervisor; ")
        if connect_marker:
            hint = next(hint for text, hint in _CONNECTION_HINTS if text in cause)
            raise interface.ProvisionError(f"cannot connect to libvirt at {self.uri}: {cause}", hint=hint)
        raise interface.ProvisionError(
            f"virsh {arguments[0].split()[0]} failed: {reason}",
            machine=machine,
            hint=hint_for_error(reason),
        )

    def output_lines(self, *arguments: str) -> list[str]:
        """Return the lines of a command's output that are not empty."""
        return [line.strip() for line in self.run(*arguments).splitlines() if line.strip()]

    def output_xml_documents(self, *arguments: str) -> list[ElementTree.Element]:
        """Return the XML documents that a command prints."""
        return list(ElementTree.fromstring(f"<all>{self.run(*arguments)}</all>"))

    def send(self, *arguments: str, document: str, machine: str = "") -> None:
        """Run a command that reads an XML document."""
        self.run(*arguments, "--file", "/dev/stdin", stdin=document, machine=machine)
