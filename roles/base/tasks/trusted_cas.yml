---
# The machine's own trust store stays as it is. Our Python services read this file, and Go programs its directory.
- name: Write the trusted CAs
  kubeforge.machine.files:
    directories: "{{ [{'path': __base_cas | dirname}] if base_trusted_cas else [] }}"
    files: "{{ [{'content': base_trusted_cas, 'dest': __base_cas}] + ([__base_apt_file] if __base_has_apt else []) if base_trusted_cas else [] }}"
    absent: "{{ [] if base_trusted_cas else [__base_apt_file.dest, __base_apt_cas, __base_cas | dirname] }}"
  vars:
    __base_apt_file:
      dest: /etc/apt/apt.conf.d/99cas-kubeforge
      content: |
        # Written by KubeForge; `kubeforge up` writes it again.
        APT::Update::Pre-Invoke:: "{{ __base_write_apt_cas }}";
        Acquire::https::CaInfo "{{ __base_apt_cas }}";
  register: __base_trust

- name: Give apt the trusted CAs
  kubeforge.machine.shell:
    script: "{{ __base_write_apt_cas }}"
  when: __base_trust is changed and base_trusted_cas != '' and __base_has_apt
