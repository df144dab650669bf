---
- name: Check regularly for certificates to renew
  kubeforge.machine.unit:
    name: kubeforge-renewal
    changed: "{{ __renewal_files is changed }}"
