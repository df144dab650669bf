---
- name: Verify
  hosts: cluster
  gather_facts: false
  vars:
    resolve: >-
      /opt/kubeforge/venv/bin/python3 -I -c "import sys, dns.resolver; r = dns.resolver.Resolver(configure=False);
      r.nameservers = ['{{ kubeforge_address }}']; r.port = {{ kubeforge_dns_port }}; print(*r.resolve(sys.argv[1], 'A'))"
  tasks:
    - name: Apply the objects that give the service its permissions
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
      vars: {component_unit: cluster-dns, component_user: cluster-dns, component_port: 10262, component_scheme: http}

    - name: Resolve a Service's name
      ansible.builtin.command: "{{ resolve }} kubernetes.default.svc.cluster.local"
      register: __answer
      changed_when: false
      until: "'10.96.0.1' in __answer.stdout"
      retries: 26
      delay: 1
