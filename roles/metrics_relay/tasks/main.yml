---
- name: Install
  ansible.builtin.import_tasks: install.yml
  tags: [metrics_relay, metrics_relay_install]

- name: Configure
  ansible.builtin.import_tasks: configure.yml
  tags: [metrics_relay, metrics_relay_configure]

- name: Run
  ansible.builtin.import_tasks: run.yml
  tags: [metrics_relay, metrics_relay_run]
