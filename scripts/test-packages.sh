#!/usr/bin/env bash
# System packages that tests run against: the real etcd, containerd, CNI plugins and a browser. Installs only what is missing, and
# removes nothing: this may be somebody's own computer.
set -euo pipefail
# a|b: either will do.
packages=(etcd-server etcd-client 'containerd|containerd.io' 'runc|containerd.io' containernetworking-plugins nftables iproute2
  conntrack iptables ipset busybox-static gcc libc6-dev haproxy nginx keepalived curl openssh-client podman mmdebstrap debian-archive-keyring procps
  openssh-server zstd xz-utils bzip2 wireguard-go wireguard-tools bird2 ipvsadm prometheus ufw
  libvirt-daemon-system libvirt-clients qemu-system-x86 qemu-utils dnsmasq-base
  charon-systemd strongswan-swanctl libstrongswan-standard-plugins libcharon-extra-plugins)
# Ubuntu has no package chromium. Its chromium-browser installs a snap.
if ! command -v chromium chromium-browser google-chrome >/dev/null; then
  if grep -qx ID=ubuntu /etc/os-release; then packages+=(chromium-browser); else packages+=(chromium); fi
fi
installed() { dpkg-query -W -f='${Status}' "$1" 2>/dev/null | grep -q 'ok installed'; }
missing=()
for choice in "${packages[@]}"; do
  for package in ${choice//|/ }; do
    installed "$package" && continue 2
  done
  missing+=("${choice%%|*}")
done
[ ${#missing[@]} -eq 0 ] && exit 0
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq || echo "Continuing with the package sources that work." >&2
# Services that packages would start on this computer stay off: tests start their own. A policy that is there stays.
policy=/usr/sbin/policy-rc.d
if [ ! -e $policy ]; then
  printf '#!/bin/sh\nexit 101\n' >$policy && chmod 755 $policy
  trap 'rm -f $policy' EXIT
fi
apt-get install -y -qq --no-install-recommends --no-remove "${missing[@]}" >/dev/null || {
  echo "could not install ${missing[*]} without removing what is here; install them by hand" >&2
  exit 1
}
# A new sshd must not open this computer to logins after its next boot.
if [[ " ${missing[*]} " == *" openssh-server "* ]]; then
  rm -f /etc/systemd/system/*.wants/ssh.{service,socket}
fi
