---
- name: Configure
  ansible.builtin.import_tasks: configure.yml
  tags: [notifier, notifier_configure]

- name: Run
  ansible.builtin.import_tasks: run.yml
  tags: [notifier, notifier_run]
