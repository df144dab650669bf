---
__notifier_unit:
  description: Notifications about failed backups and certificate renewals
  calls_outside: true
  program: "{{ notifier_python }} -I -m control_plane.services.notifier"
  flags: {config: /etc/kubernetes/notifier.json}
  type: exec
  service:
    - Restart=no
    - RuntimeMaxSec=3min
    - Nice=10
    - UMask=0077
    - NoNewPrivileges=yes
    - ProtectSystem=strict
    - ProtectHome=yes
    - StateDirectory=kubeforge/notifier
