---
- name: Verify
  hosts: cluster
  gather_facts: false
  vars:
    look: openssl x509 -noout -serial -in /etc/kubernetes/pki/apiserver.crt
  tasks:
    - name: Wait until the API is up
      kubeforge.machine.ready:
        names: [kube-apiserver]

    - name: Read a certificate
      ansible.builtin.command: "{{ look }}"
      register: __before
      changed_when: false

    - name: Renew all certificates, which expire in less than 400 days
      ansible.builtin.command: /opt/kubeforge/venv/bin/python3 -I -m control_plane.node.certificate_renewal --renew-before=34560000
      changed_when: true

    - name: Check the certificate that the API serves now
      ansible.builtin.shell: >-
        set -o pipefail; openssl s_client -connect 127.0.0.1:6443 </dev/null 2>/dev/null | openssl x509 -noout -serial
      args: {executable: /bin/bash}
      register: __after
      changed_when: false
      failed_when: __after.rc != 0 or __after.stdout == __before.stdout
