"""Waits for a VM to finish booting."""

from kubeforge import waiting
from kubeforge.inventory import ssh_options
from kubeforge.providers import interface
from kubeforge.providers.libvirt import documents
from kubeforge.providers.libvirt.hypervisor import Hypervisor
from kubeforge.providers.local import command

TIMEOUT = {True: 300, False: 1800}
"""Seconds for a boot, by whether the hypervisor has KVM."""
_POLL_SECONDS = 2.0
_FIRST_BOOT_WAIT_COMMAND = (
    "timeout 60 sh -c 'until [ -e /run/cloud-init/result.json ]; do sleep 1; done' && sudo -n sync"
    " || { echo cloud-init has not finished >&2; false; }"
)


def wait(hypervisor: Hypervisor, machine: interface.Machine, *, first: bool, kvm: bool) -> None:
    """Wait for SSH. On the `first` boot, also wait until cloud-init's changes are on the disk.

    Raises: interface.ProvisionError.
    """
    options = ("BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=yes", "ControlPath=none")
    ssh = ["ssh", *(f"-o{option}" for option in (*options, "ConnectTimeout=20"))]
    ssh += [
        *ssh_options.known_hosts_args(str(machine.known_hosts)),
        *ssh_options.identity_file_args(str(machine.ssh_key)),
    ]
    ssh.append(f"{machine.ssh_user}@{machine.address}")
    timeout = waiting.ProgressTimeout(TIMEOUT[kvm], _POLL_SECONDS)
    while True:
        try:
            command.run([*ssh, _FIRST_BOOT_WAIT_COMMAND if first else "true"], stdin=b"")
        except interface.ProvisionError as error:
            if isinstance(error.__cause__, FileNotFoundError):
                raise
            state = hypervisor.run_domain_command("domstate", machine.name, "--reason").strip()
            if not state.startswith("running"):
                problem = f"the VM stopped while it was booting, and is now {state}"
                break
            try:
                timeout.sleep_sync(f"waiting for {machine.name} to boot: {error.problem}")
            except waiting.TimedOut:
                problem = f"the VM was not ready after {TIMEOUT[kvm]} s: {error.problem}"
                if first:  # so that the next run recreates it, with corrected settings
                    hypervisor.run_domain_command("destroy", machine.name)
                break
        else:
            return
    raise interface.ProvisionError(
        problem,
        machine=machine.name,
        hint=(
            f"read {documents.console_log_path(hypervisor.owner, machine.name)} on the hypervisor; "
            f"the image must boot with BIOS and have cloud-init, and this computer must reach "
            f"{machine.address}"
        ),
    )
