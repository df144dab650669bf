---
- name: Inspect the machine
  kubeforge.machine.facts:

- name: Check that the system is supported
  ansible.builtin.assert:
    that: base_allow_untested_os or kubeforge_machine.release in base_systems[kubeforge_machine.system] | default([])
    fail_msg: >-
      {{ kubeforge_machine.system }} {{ kubeforge_machine.release }} is not supported; the supported systems are
      {{ base_systems | dictsort | map('join', ' ') | join('; ') }}
    quiet: true
  when: kubeforge_bundled is undefined
