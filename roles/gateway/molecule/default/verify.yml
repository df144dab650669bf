---
- name: Verify
  hosts: cluster
  gather_facts: false
  vars:
    api: https://{{ kubeforge_address }}:6443/apis/networking.k8s.io/v1
    curl: curl --silent --cacert /etc/kubernetes/pki/ca.crt --cert /root/admin.pem
    ingress:
      metadata: {name: web}
      spec:
        ingressClassName: kubeforge
        defaultBackend: {service: {name: nobody, port: {number: 80}}}
  tasks:
    - name: Apply the objects that give the services their permissions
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
      vars: {component_unit: gateway, component_user: gateway, component_port: 10265, component_scheme: http}

    - name: Check HAProxy's user and capabilities
      ansible.builtin.shell: |
        set -o pipefail
        pid=$(systemctl show --property=MainPID --value gateway-haproxy)
        ps -o user:32= -p "$pid"
        awk '/^CapEff/ {print $2}' "/proc/$pid/status"
      args: {executable: /bin/bash}
      register: __process
      changed_when: false
      failed_when: __process.stdout_lines | map('trim') | list != ['gateway', '0000000000000400']

    - name: Check that the gateway can see HAProxy's processes, whose memory it measures
      ansible.builtin.shell: |
        gateway=$(systemctl show --property=MainPID --value gateway)
        haproxy=$(systemctl show --property=MainPID --value gateway-haproxy)
        nsenter --mount --target "$gateway" setpriv --reuid gateway --regid gateway --clear-groups \
          test -w "/proc/$haproxy/oom_score_adj"
      changed_when: false

    - name: Check that other users cannot read the files
      ansible.builtin.command: find /var/lib/gateway /run/gateway-haproxy -perm /077 -not -type l
      register: __loose
      changed_when: false
      failed_when: __loose.stdout_lines | length > 0

    - name: Request an unknown host
      ansible.builtin.uri:
        url: http://{{ kubeforge_address }}/
        status_code: 404

    - name: Wait for the IngressClass
      ansible.builtin.command: "{{ curl }} --fail {{ api }}/ingressclasses/kubeforge"
      register: __class
      changed_when: false
      until: __class.rc == 0
      retries: 26
      delay: 1

    - name: Create an Ingress for a missing Service
      ansible.builtin.command: >-
        {{ curl }} --fail --output /dev/null --header 'Content-Type: application/json' --data '{{ ingress | to_json }}'
        {{ api }}/namespaces/default/ingresses
      changed_when: false

    - name: Wait until HAProxy has loaded the Ingress
      ansible.builtin.uri:
        url: https://{{ kubeforge_address }}/
        validate_certs: false
        status_code: 503
      register: __served
      until: __served is success
      retries: 26
      delay: 1

    - name: Stop HAProxy while a reload is pending, which makes it forget a SIGTERM
      ansible.builtin.command:
        argv:
          - python3
          - -c
          - |
            import os, signal, socket, subprocess, time
            show = ["systemctl", "show", "--value", "gateway-haproxy", "--property"]
            pid = int(subprocess.check_output([*show, "MainPID"]))
            for _ in range(100):
                master = socket.socket(socket.AF_UNIX)
                master.settimeout(10)
                try:
                    master.connect("/run/gateway-haproxy/master.sock")
                    master.sendall(b"prompt\n")
                    master.recv(100)
                    os.kill(pid, signal.SIGSTOP)
                    master.sendall(b"reload\n")
                    break
                except OSError:  # The master restarts once more after the last reload.
                    os.kill(pid, signal.SIGCONT)
                    time.sleep(0.2)
            else:
                raise SystemExit("HAProxy's master does not keep a connection open")
            subprocess.run(["systemctl", "stop", "gateway-haproxy"], check=True)
            print(subprocess.check_output([*show, "Result"], text=True))
      register: __stopped
      changed_when: false
      failed_when: __stopped.stdout | trim != 'success'

    - name: Start HAProxy again
      ansible.builtin.command: systemctl start gateway-haproxy  # noqa: command-instead-of-module
      changed_when: false
