#!/bin/sh
# Turns a fresh Debian tree ($1) into a machine image: run once, by mmdebstrap, outside the tree.
set -eu
root=$1
units=$root/etc/systemd/system

# Roles start the services they configure; a package's own start at boot would come first and unconfigured.
for unit in containerd etcd haproxy keepalived nftables; do
  rm -f "$units/multi-user.target.wants/$unit.service" "$units/sysinit.target.wants/$unit.service"
done

# A container has no terminals and shares the kernel's devices; timers would cost CPU on every machine at once.
for unit in getty.target console-getty.service systemd-udevd.service systemd-udevd-kernel.socket \
  systemd-udevd-control.socket systemd-udev-trigger.service systemd-modules-load.service \
  apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service \
  fstrim.timer systemd-tmpfiles-clean.timer; do
  ln -sf /dev/null "$units/$unit"
done

# A volume mounted by a kubelet must be seen by containerd's mounts: a machine's root is shared, a container's is not.
cat > "$units/shared-root.service" <<'UNIT'
[Unit]
Description=Shared mount propagation from the root
DefaultDependencies=no
Before=sysinit.target

[Service]
Type=oneshot
ExecStart=/bin/mount --make-rshared /
RemainAfterExit=yes

[Install]
WantedBy=sysinit.target
UNIT
mkdir -p "$units/sysinit.target.wants"
ln -sf ../shared-root.service "$units/sysinit.target.wants/shared-root.service"

# The kernel's log is the host's; the machine's own journal survives a power cut.
mkdir -p "$root/etc/systemd/journald.conf.d" "$root/var/log/journal"
printf '[Journal]\nReadKMsg=no\nStorage=persistent\nSystemMaxUse=256M\n' > "$root/etc/systemd/journald.conf.d/machine.conf"

cat > "$root/etc/ssh/sshd_config.d/machine.conf" <<'SSHD'
PermitRootLogin prohibit-password
PasswordAuthentication no
HostKey /etc/ssh/ssh_host_ed25519_key
UseDNS no
SSHD

# PAM reads it at each login and complains when it is missing.
mkdir -p "$root/etc/default"
echo 'LANG=C.UTF-8' > "$root/etc/default/locale"

# Each machine gets its own when it is made.
: > "$root/etc/machine-id"
rm -f "$root"/etc/ssh/ssh_host_* "$root/var/lib/dbus/machine-id"
mkdir -p -m 0700 "$root/root/.ssh"
