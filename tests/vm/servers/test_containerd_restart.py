"""Debian 13's containerd keeps its containers when it restarts on a machine with its own kernel."""

from tests.vm import qemu

_RELEASE = "trixie"
_PACKAGES = ("busybox-static", "containerd", "linux-image-cloud-amd64", "runc")
#: Containers in the cgroups that the kubelet uses with each cgroup driver.
_START = """systemctl start containerd; mkdir -p /srv/root; cp /usr/bin/busybox /srv/root
run="ctr -n k8s.io run --detach --null-io --rootfs"
for n in 1 2 3 4; do
  $run --cgroup /kubepods/pod$n/main /srv/root cgroupfs-$n /busybox sleep inf
  $run --runc-systemd-cgroup --cgroup kubepods-pod$n.slice:cri-containerd:$n \
    /srv/root systemd-$n /busybox sleep inf
done"""
_RUNNING = "ctr -n k8s.io tasks list | grep RUNNING | sort"


def test_restarting_containerd_keeps_all_containers(tmp_path):
    qemu.copy_installation(_RELEASE, "amd64", _PACKAGES, tmp_path / "tree")
    server = qemu.Server(tmp_path, "containerd", "10.79.206")
    with server.running(tmp_path / "tree", _RELEASE, "amd64"):
        server.run_shell(_START)
        print(server.run_shell("containerd --version; stat -fc %T /sys/fs/cgroup"))
        containers = server.run_shell(_RUNNING)
        assert len(containers.splitlines()) == 8
        restart = "systemctl daemon-reload; systemctl reset-failed; systemctl restart containerd"
        assert server.run_shell(f"for n in 1 2 3 4 5; do {restart}; done; {_RUNNING}") == containers
