"""The facts of a machine that passes the preflight checks."""

from kubeforge.preflight import facts

OUTPUT = """
uid=0
sudo=no
os=debian
os_version=12
arch=x86_64
hostname=cp1
systemd=yes
memory=4120248320
cpus=2
disk=5.3e+10
cgroups=cpuset cpu io memory pids
time=1000
addresses=127.0.0.1 10.79.0.11
port=6443 kube-apiserver.service python3
port=10250 - python3
port=22 ssh.service sshd
"""
FIT = facts.parse(OUTPUT.replace("port=10250 - python3\n", ""))
