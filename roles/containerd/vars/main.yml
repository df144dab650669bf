---
# The installed version, which determines the configuration format. In check mode, containerd may not be installed yet.
__containerd_version: >-
  {{ containerd_release.version if containerd_release | default({}) else containerd_own_version | default('') or
     (__containerd_installed | default({})).versions | default({}) | dict2items | selectattr('key', 'search', 'containerd')
     | map(attribute='value') | map('regex_replace', '^[0-9]+:', '') | first | default('1.6.0') }}
# Unlike other units, it names the link to the bundled programs, so that a newer build of them does not restart it.
__containerd_path: >-
  {{ '/opt/kubeforge/bin:' if kubeforge_bundled is defined else '' }}/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
__containerd_from_release:
  - {template: containerd.service.j2, dest: /etc/systemd/system/containerd.service, shared: true}
  - template: launcher.j2
    dest: "{{ kubeforge_bundled.launchers | default('/usr/local/bin') }}/ctr"
    mode: "0755"
    shared: true
    secret: true
    vars: "{{ containerd_release }}"
# A drop-in file that a tool makes from `containerd config dump` has the registries' passwords, and mode 0644.
__containerd_private_directories: [{path: /etc/containerd/conf.d, mode: "0700"}]
__containerd_written:
  - template: config.toml.j2
    dest: /etc/containerd/config.toml
    mode: "{{ '0600' if containerd_registry_logins else '0644' }}"
    secret: "{{ containerd_registry_logins | length > 0 }}"
    shared: true
  - {template: override.conf.j2, dest: /etc/systemd/system/containerd.service.d/kubeforge.conf}
  - {content: "runtime-endpoint: unix:///run/containerd/containerd.sock\n", dest: /etc/crictl.yaml, shared: true}

# containerd reads these files at every pull. Each registry's fields are passed to the template as variables.
__containerd_hosts: >-
  {{ dict(containerd_registries | map(attribute='name') | map('regex_replace', '^(.*)$', containerd_registry_config ~ '/\1/hosts.toml')
     | zip(containerd_registries)) | dict2items(key_name='dest', value_name='vars')
     | map('combine', {'template': 'hosts.toml.j2', 'shared': true}) | list }}
__containerd_with_ca: "{{ containerd_registries | selectattr('ca', 'defined') | selectattr('ca') | list }}"
__containerd_authorities: >-
  {{ dict(__containerd_with_ca | map(attribute='name') | map('regex_replace', '^(.*)$', containerd_registry_config ~ '/\1/ca.crt')
     | zip(__containerd_with_ca | map(attribute='ca') | map('regex_replace', '\A', '# Written by KubeForge\n')))
     | dict2items(key_name='dest', value_name='content') | map('combine', {'shared': true}) | list }}
