"""Turns Debian machines into imitations of other distributions: another os-release, and fewer programs."""

_STRIP = """
rm /etc/os-release /etc/debian_version
printf '%s\\n' {os_release} >/etc/os-release
rm -rf /usr/bin/apt* /usr/bin/dpkg* /etc/apt /usr/bin/python3* /usr/lib/ssl/certs /usr/lib/ssl/cert.pem
for name in tar gzip pgrep {programs}; do rm -f /usr/bin/$name /usr/sbin/$name /bin/$name /sbin/$name; done
"""
_READ_ONLY_USR = """
cat >/etc/systemd/system/read-only-usr.service <<END
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'mount --bind /usr /usr && mount -o remount,bind,ro /usr'
[Install]
WantedBy=sysinit.target
END
systemctl enable --now read-only-usr
"""

# firewalld keeps a Python, where RHEL 8 has it. NetworkManager leaves eth0 alone, which podman has set up.
# /opt is a symlink, as in RHEL's image mode.
ROCKY = """
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
apt-get update -qq
export DEBIAN_FRONTEND=noninteractive
apt-get install -qq --no-install-recommends firewalld netbase nftables network-manager >/dev/null
printf '[keyfile]\\nunmanaged-devices=interface-name:eth0\\n[main]\\ndns=none\\n' \\
  >/etc/NetworkManager/conf.d/a.conf
cp /usr/bin/python3 /usr/libexec/platform-python
sed -i '1s|.*|#!/usr/libexec/platform-python|' /usr/sbin/firewalld /usr/bin/firewall-*
mkdir -p /etc/pki/tls/certs; mv /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt
systemctl mask NetworkManager-wait-online; systemctl reload dbus
systemctl start firewalld NetworkManager; firewall-cmd --list-all
ln -s /bin/false /usr/bin/dnf
umount /opt; rmdir /opt; ln -s var/opt /opt
""" + _STRIP.format(
    os_release="""'ID="rocky"' 'ID_LIKE="rhel centos fedora"' 'VERSION_ID="9.6"'""", programs=""
)
FLATCAR = (
    "rm -rf /usr/lib/python3*; chown admin /opt"
    + _STRIP.format(os_release="ID=flatcar ID_LIKE=coreos VERSION_ID=4230.2.3", programs="ip ss nft")
    + _READ_ONLY_USR
)
SUSE = """
rm -rf /usr/lib/python3*; ln -s /bin/false /usr/bin/zypper
sed -i 's/^USERGROUPS_ENAB.*/USERGROUPS_ENAB no/' /etc/login.defs
""" + _STRIP.format(os_release="""'ID="sles"' 'ID_LIKE="suse"' 'VERSION_ID="15.6"'""", programs="ip ss nft")
