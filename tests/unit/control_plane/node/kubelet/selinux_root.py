"""SELinux's configuration files, and a label that they produce."""

from pathlib import Path

FILES = "system_u:object_r:container_file_t:s0"
LEVEL = {"level": "s0:c1,c2"}
LABEL = "system_u:object_r:container_file_t:s0:c1,c2"


def fake_selinux_root(root: Path, *, process: str = "system_u:system_r:unconfined_service_t:s0") -> Path:
    """Return a directory that imitates a machine with SELinux and Debian's policy."""
    files = {
        "sys/fs/selinux/enforce": "1",
        "proc/thread-self/attr/current": f"{process}\0",
        "etc/selinux/config": "# comment\nSELINUX=enforcing\nSELINUXTYPE=default\n",
        "etc/selinux/default/contexts/lxc_contexts": f'process = "a:b:c:s0"\n;file="x"\nfile = "{FILES}"\n',
    }
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    return root
