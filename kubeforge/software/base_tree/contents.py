"""What the base tree holds, and what has to come from the machine."""

from kubeforge.config import volume_tools

SUITE = "trixie"
PYTHON_VERSION = "3.13"
RECIPE = 1
"""Part of each tree's name. Raise it when the same packages give another tree."""
ROOT = "/opt/kubeforge/base"
HOST_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""systemd's default PATH."""
PROGRAMS = {
    f"python{PYTHON_VERSION}-minimal": (f"python{PYTHON_VERSION}",),
    "bird2": ("bird", "birdc"),
    "conntrack": ("conntrack",),
    "haproxy": ("haproxy",),
    "iproute2": ("ip", "ss", "bridge"),
    "iptables": ("xtables-nft-multi",),
    "ipvsadm": ("ipvsadm",),
    "keepalived": ("keepalived",),
    "nftables": ("nft",),
    "procps": ("pgrep",),
    "tar": ("tar",),
    "wireguard-tools": ("wg",),
}
"""The programs that are taken from each Debian package."""
PRELOADED = ("libpthread.so.0", "libdl.so.2", "librt.so.1", "libutil.so.1")
"""Parts of glibc that old wheels name. Python loads ours at its start, so that none gets the machine's."""
LIBRARIES = {"libstdc++6": "libstdc++.so.6", "libgcc-s1": "libgcc_s.so.1", "libc6": "libresolv.so.2"}
"""What wheels and NSS modules load, although no program names it."""
UNUSED_PYTHON = (
    "test",
    "_test*",
    "xx*",
    "_xx*",
    "_ctypes_test*",
    "_curses*",
    "_dbm*",
    "config-*",
    "pydoc_data",
)
REPLACED_PACKAGES = (*(name for name in PROGRAMS if not name.startswith("python")), f"python{PYTHON_VERSION}")
"""The packages that the roles ask for, and that the tree has."""
HOST_PACKAGES = (
    *(
        "ca-certificates",
        "kmod",
        "crun",
        "charon-systemd",
        "strongswan-swanctl",
        "libstrongswan-standard-plugins",
    ),
    *volume_tools.PACKAGES.values(),
)
"""Those that such a machine has to have itself. `preflight/host_programs.py` checks that."""
