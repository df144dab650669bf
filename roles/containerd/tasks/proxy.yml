---
# Every user can read a unit's Environment= with systemctl, so the URLs are in a file that only root can read.
- name: Configure the proxy for containerd
  kubeforge.machine.files:
    files: "{{ __containerd_proxy_files if containerd_proxy_environment else [] }}"
    absent: "{{ [] if containerd_proxy_environment else __containerd_proxy_files | map(attribute='dest') | list }}"
  vars:
    __containerd_proxy_files:
      - {template: proxy.env.j2, dest: /etc/kubeforge/containerd-proxy.env, mode: "0600", secret: true}
      - dest: /etc/systemd/system/containerd.service.d/kubeforge-proxy.conf
        content: |
          # Written by KubeForge; `kubeforge up` writes it again.
          [Service]
          EnvironmentFile=-/etc/kubeforge/containerd-proxy.env
  register: __containerd_proxy
