---
- name: Configure notifications
  kubeforge.machine.files:
    files:
      - {template: notifier.json.j2, dest: /etc/kubernetes/notifier.json, mode: "0600", secret: true}
      - template: service.j2
        dest: /etc/systemd/system/kubeforge-notifier.service
        vars: {unit: "{{ __notifier_unit }}"}
      - {template: notifier.timer.j2, dest: /etc/systemd/system/kubeforge-notifier.timer}
  register: __notifier_files
