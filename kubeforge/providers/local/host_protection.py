"""The files that keep a machine's systemd from changing the host, whose kernel and devices it can reach.

They are copied into a machine before each start, so machines from earlier releases get them too.
"""

_UNIT_DIRECTORY = "/etc/systemd/system"
_MASKED_UNITS = (
    # These replace the host's binfmt_misc handlers, such as those of qemu-user and WSL.
    *("systemd-binfmt.service", "binfmt-support.service"),
    *("proc-sys-fs-binfmt_misc.automount", "proc-sys-fs-binfmt_misc.mount"),
    # These would take over the host's virtual terminals, audit log, crash dumps and clock.
    *("getty@.service", "autovt@.service", "systemd-journald-audit.socket"),
    *("systemd-pstore.service", "systemd-timesyncd.service"),
)
_NETWORK_SYSCTLS_ONLY = b"""\
# This machine is a container. All other sysctls would change its host.
[Service]
ExecStart=
ExecStart=/lib/systemd/systemd-sysctl --prefix=/net
"""
FILES = {
    # systemd treats an empty unit file as masked.
    **{f"{_UNIT_DIRECTORY}/{unit}": (0o644, b"") for unit in _MASKED_UNITS},
    f"{_UNIT_DIRECTORY}/systemd-sysctl.service.d/machine.conf": (0o644, _NETWORK_SYSCTLS_ONLY),
}
"""The mode and content of each file, by path."""
