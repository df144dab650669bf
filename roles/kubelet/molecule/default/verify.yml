---
- name: Verify
  hosts: cluster
  gather_facts: false
  vars:
    api: https://{{ kubeforge_address }}:6443
    curl: curl --silent --cacert /etc/kubernetes/pki/ca.crt
    admin: --cert /root/admin.pem
  tasks:
    - name: Let the node join
      ansible.builtin.command:
        argv:
          - "{{ ansible_playbook_python }}"
          - "{{ playbook_dir }}/../../../../tests/molecule/machines.py"
          - join
          - "{{ lookup('env', 'MOLECULE_SCENARIO_DIRECTORY') }}/inventory.yml"
          - "{{ lookup('env', 'MOLECULE_EPHEMERAL_DIRECTORY') }}"
      delegate_to: localhost
      changed_when: false

    - name: Run the checks that apply to every service
      ansible.builtin.include_tasks: ../../../../tests/molecule/component.yml
      vars: {component_unit: kubelet, component_user: root, component_port: 10248, component_scheme: http}

    - name: Wait until the Node is registered with its address
      ansible.builtin.command: "{{ curl }} {{ admin }} --fail {{ api }}/api/v1/nodes/{{ kubeforge_node_name }}"
      register: __node
      changed_when: false
      until: >-
        __node.rc == 0 and
        {'type': 'InternalIP', 'address': kubeforge_address} in (__node.stdout | from_json).status.addresses | default([])
      retries: 26
      delay: 1

    - name: Check the kubelet's certificate
      ansible.builtin.command: stat --format=%a --dereference /var/lib/kubelet/pki/kubelet-client-current.pem
      register: __certificate
      changed_when: false
      failed_when: __certificate.stdout != '600'

    - name: Send the kubelet a request without credentials # noqa: command-instead-of-module
      ansible.builtin.command: curl --silent --insecure --output /dev/null --write-out %{http_code} https://{{ kubeforge_address }}:10250/pods
      register: __anonymous
      changed_when: false
      failed_when: __anonymous.stdout != '401'
