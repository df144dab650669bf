---
- name: Stop kube-proxy
  kubeforge.machine.unit: {name: kube-proxy, state: stopped}

- name: Remove kube-proxy's rules
  kubeforge.machine.shell:
    script: |
      [ -e /etc/systemd/system/kube-proxy.service ] || exit 0 # Any existing rules belong to another proxy.
      {{ kube_proxy_program }} --cleanup && echo removed
  register: __kube_proxy_removed
  changed_when: __kube_proxy_removed.stdout != ''

- name: Remove kube-proxy
  kubeforge.machine.files:
    absent: ["{{ __kube_proxy_kubeconfig }}", /etc/kubernetes/kube-proxy.yaml, /etc/systemd/system/kube-proxy.service]
