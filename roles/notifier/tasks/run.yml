---
- name: Check regularly for failures to report
  kubeforge.machine.unit:
    name: kubeforge-notifier.timer
    changed: "{{ __notifier_files is changed }}"
