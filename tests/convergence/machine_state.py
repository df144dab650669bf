"""Runs on a machine, and prints its state as JSON: a text for each file, unit list, rule set and so on.

It knows nothing of KubeForge, except which directories hold data that differs between any two clusters.
"""

import fnmatch
import grp
import hashlib
import json
import os
import pwd
import stat
import subprocess

ROOTS = ("/etc", "/home", "/opt", "/root", "/run", "/srv", "/usr/local", "/usr/sbin", "/var")
#: Their content is compared. Elsewhere, only names, owners and modes are.
CONFIGURATION = ("/etc/*", "/usr/local/*", "/var/lib/kubelet/config.yaml", "/var/lib/kubeforge/roles/*.json")
#: What the operating system changes by itself.
SYSTEM = (
    *("/etc/*-", "/etc/.pwd.lock", "/etc/ld.so.cache", "/etc/hostname", "/etc/machine-id", "/etc/hosts"),
    *("/etc/passwd", "/etc/group", "/etc/shadow", "/etc/gshadow", "/etc/ssh/ssh_host_*", "/root/.ssh"),
    *("/var/cache", "/var/lib/apt", "/var/lib/dpkg", "/var/lib/systemd", "/var/lib/ucf", "/var/tmp"),
    *("/run/adduser", "/var/lib/haproxy/dev"),
    *(
        "/var/log/apt",
        "/var/log/journal",
        "/var/log/*.log",
        "/var/backups/*.[0-9]*",
        "/run/systemd",
        "/run/log",
    ),
    *("/run/user", "/run/lock", "/run/mount", "/run/credentials", "/run/motd.dynamic", "/run/xtables.lock"),
)
#: What the machine was like before KubeForge changed it. The comparison after `down` shows that it is right.
HISTORY = tuple(f"/var/lib/kubeforge/{name}" for name in ("originals", "packages", "sysctls", "*services"))
#: The kubelet creates this on whichever node gets the test volume of `up`.
TEST_VOLUME = ("/var/lib/kubelet/plugins/kubernetes.io",)
#: Only the existence of these directories is compared.
DATA = (
    *(
        "/opt/kubeforge/*",
        "/var/lib/containerd",
        "/var/lib/etcd",
        "/var/lib/kube-apiserver",
        "/var/lib/cni/*",
    ),
    *("/var/lib/kubelet/pods", "/var/lib/kubelet/pki", "/var/lib/kubelet/image_manager", "/var/lib/gateway"),
    *(
        "/var/lib/kubeforge/volumes",
        "/var/lib/kubeforge/state",
        "/var/lib/kubeforge/cluster-dns",
        "/var/lib/kubeforge/cluster-backup",
        "/var/backups/kubeforge",
        "/var/log/*",
        "/run/containerd",
        "/run/netns",
    ),
    *("/etc/kubeforge/state", "/run/gateway-haproxy", "/run/*-memory-guard"),
    *("/var/lib/kubelet/device-plugins", "/run/kube-network-keepalived"),
)
COMMANDS = {
    "enabled units": "ls /etc/systemd/system/*.wants | grep '[a-z]$'",
    "units": "systemctl list-units --plain --no-legend --type=service,timer --state=active,activating,failed"
    " | awk '{print $1, $3}' | grep -Ev '^(user|ssh@|systemd-|dbus|kubeforge-(renewal|backup-proof))'",
    "listeners": "ss -Hlntup | grep -v '\"containerd\"' | awk '{print $1, $5, $7}' | cut -d, -f1",
    "links": "ip -o link | grep -v ': veth' | sed -E 's/^[0-9]+: ([^:@]+).* (mtu [0-9]+).*/\\1 \\2/'",
    "addresses": "ip -o address show scope global | awk '{print $2, $4}'",
    "routes": "ip -4 route; ip -6 route | grep -v ^fe80; ip rule",
    "nftables": "nft list tables | grep -Ev ' (filter|nat|mangle|raw)$'",
    # Chains for Services and pods have hashes in their names, and their rules have generated addresses.
    "iptables": "(iptables-save; ip6tables-save) | grep -E '^(:[A-Z-]* - |-A [A-Z-]* )'"
    " | grep -Ev 'KUBE-(SVC|SEP|EXT|FW)-|cluster IP' | sed 's/ \\[.*//'",
    "packages": "dpkg-query -W -f '${Package} ${db:Status-Status}\\n' | grep -v not-installed",
    "mounts": "findmnt -rno TARGET"
    " | grep -Ev '^/(var/lib/kubelet/pods|run/(containerd|netns|user|credentials))'",
    "sysctls": "sysctl -a 2>/dev/null"
    " | grep -E '^net.(ipv4.ip_|bridge|ipv6.ip_|ipv.*conf.(all|eth0).(forwarding|route_localnet))'",
}


def matches(path, patterns):
    return any(fnmatch.fnmatchcase(path, pattern) for pattern in patterns)


def name_of(lookup, number):
    try:
        return lookup(number)[0]
    except KeyError:
        return f"the deleted ID {number}"


def describe_tree(path, state):
    if matches(path, SYSTEM + HISTORY + TEST_VOLUME):
        return
    try:
        info = os.lstat(path)
        owner = f"{name_of(pwd.getpwuid, info.st_uid)}:{name_of(grp.getgrgid, info.st_gid)}"
        state[path] = f"{stat.filemode(info.st_mode)} {owner}"
        if os.path.ismount(
            path
        ):  # A disk stays, and its owner and mode are those of the service that used it.
            state[path] = "mount point"
        if stat.S_ISDIR(info.st_mode) and not matches(path, DATA):
            for name in os.listdir(path):
                describe_tree(f"{path}/{name}", state)
        elif stat.S_ISLNK(info.st_mode):
            state[path] += f" -> {os.readlink(path)}"
        elif stat.S_ISREG(info.st_mode) and matches(path, CONFIGURATION):
            with open(path, "rb") as file:
                content = file.read()
            is_text = len(content) < 30_000 and b"\0" not in content
            state[path] += "\n" + (
                content.decode(errors="replace") if is_text else hashlib.sha256(content).hexdigest()
            )
    except FileNotFoundError:  # a temporary file
        state.pop(path, None)


def main():
    state = {}
    for root in ROOTS:
        describe_tree(root, state)
    for name, command in COMMANDS.items():
        output = subprocess.run(command, shell=True, capture_output=True, text=True).stdout
        state[name] = "\n".join(sorted(set(output.splitlines())))
    state["users"] = "\n".join(sorted(f"{user.pw_name} {user.pw_dir}" for user in pwd.getpwall()))
    state["groups"] = "\n".join(sorted(f"{group.gr_name} {sorted(group.gr_mem)}" for group in grp.getgrall()))
    print(json.dumps(state))


if __name__ == "__main__":
    main()
