---
- name: Verify
  hosts: cluster
  gather_facts: false
  tasks:
    - name: Run the checks that apply to every service
      ansible.builtin.include_tasks: ../../../../tests/molecule/component.yml
      vars: {component_unit: log-shipper, component_user: root, component_port: 10268, component_scheme: http}

    - name: Check the credentials file
      ansible.builtin.command: stat --format=%a:%U /etc/kubernetes/log-shipper.json
      register: __store
      changed_when: false
      failed_when: __store.stdout != '600:root'

    # Once a minute, a kubelet on this machine removes the logs of pods that it does not know.
    - name: Write a container's log until it is spooled for the backend
      ansible.builtin.shell: |
        mkdir -p /var/log/pods/default_web_1/app
        echo '2026-12-21T08:00:00Z stdout F hello' >>/var/log/pods/default_web_1/app/0.log
        find /var/log/log-shipper/default_web_1/app -samefile /var/log/pods/default_web_1/app/0.log
      register: __held
      changed_when: false
      until: __held.stdout != ''
      retries: 20
      delay: 1
