---
- name: Start stand-ins for the API servers
  hosts: control_plane
  gather_facts: false
  tasks:
    - name: Start the stand-in
      ansible.builtin.import_tasks: ../../../../tests/molecule/readyz.yml

- name: Verify
  hosts: load_balancer
  gather_facts: false
  vars:
    ask: >-
      curl --silent --show-error --max-time 2 --cacert /etc/haproxy/kubernetes-ca.crt https://{{ kubeforge_address }}:6443/readyz
  tasks:
    - name: Wait until both servers are up and ready
      ansible.builtin.shell: |
        set -o pipefail
        echo "show servers state kube-apiserver; show servers state readyz" |
          socat stdio /run/haproxy/admin.sock | awk '$6 == 2 {print $4}'
      args: {executable: /bin/bash}
      register: __up
      changed_when: false
      until: __up.stdout_lines | sort == ['h2', 'h2', 'h3', 'h3']
      retries: 20
      delay: 1

    - name: Send a request through HAProxy, with TLS terminated at the API server
      ansible.builtin.command: "{{ ask }}"
      register: __answer
      changed_when: false
      failed_when: __answer.stdout not in ['h2', 'h3']

    # They stay open. Short ones could all go to one server while another load balancer's probe is connected to the other.
    - name: Check that connections are spread over both servers
      ansible.builtin.command:
        argv:
          - /usr/bin/python3
          - -c
          - |
            import http.client, ssl
            context = ssl.create_default_context(cafile="/etc/haproxy/kubernetes-ca.crt")
            connections = [http.client.HTTPSConnection("{{ kubeforge_address }}", 6443, context=context, timeout=10) for _ in range(12)]
            for connection in connections:
                connection.request("GET", "/readyz")
                print(connection.getresponse().read().decode())
      register: __answers
      changed_when: false
      failed_when: __answers.rc != 0 or __answers.stdout_lines | unique | sort != ['h2', 'h3']

    - name: Stop one server
      ansible.builtin.systemd_service: {name: readyz, state: stopped}
      delegate_to: h2
      when: inventory_hostname == ansible_play_hosts[0]

    - name: Repeat the request until only the other server responds
      ansible.builtin.shell: for i in 1 2 3 4 5 6; do {{ ask }} && echo; done
      register: __answers
      changed_when: false
      until: __answers.stdout_lines == ['h3'] * 6
      retries: 4
      delay: 1

    - name: Check the configuration
      ansible.builtin.command: haproxy -c -f /etc/haproxy/haproxy.cfg
      changed_when: false

    - name: Check HAProxy's user
      ansible.builtin.command: ps -o user= -C haproxy
      register: __users
      changed_when: false
      failed_when: "'haproxy' not in __users.stdout_lines | map('trim') | list"

    - name: Check that the service is enabled and runs with its current files
      kubeforge.machine.unit:
        name: haproxy
      check_mode: true
      register: __unit
      failed_when: __unit is changed
