---
# The steps of `kubeforge adopt`. kubeforge/adoption/steps.py selects one by its tag, for one machine at a time.

- name: Prepare
  hosts: all
  gather_facts: false
  tags: [adopt_prepare]
  tasks:
    - name: Save the files that will be replaced
      kubeforge.machine.adoption: {operation: save, etcd_data_hex: "{{ kubeforge_etcd_directories[inventory_hostname] | default('') }}"}
    - name: Base system
      ansible.builtin.import_role: {name: base, rolespec_validate: false}

- name: Prepare the nodes
  hosts: cluster
  gather_facts: false
  tags: [adopt_prepare]
  tasks:
    - name: Python services
      ansible.builtin.import_role: {name: python_services, rolespec_validate: false}
    - name: Packages for kube-proxy
      ansible.builtin.import_role: {name: kube_proxy, tasks_from: install, rolespec_validate: false}
      when: kubeforge_kube_proxy | default(true)
    - name: Import the test image
      kubeforge.machine.images:
        images: "{{ containerd_images }}"
      when: kubeforge_imports_images | default(false)

- name: Prepare upstream's components
  hosts: upstream
  gather_facts: false
  tags: [adopt_prepare]
  tasks:
    - name: Install upstream's binaries
      kubeforge.machine.software:
        packages: "{{ kubeforge_upstream | map('extract', kubeforge_software) }}"

- name: Prepare the backup
  hosts: etcd
  gather_facts: false
  tags: [adopt_prepare]
  tasks:
    - name: Install etcd
      ansible.builtin.import_role: {name: etcd, tasks_from: install, rolespec_validate: false}
    - name: Configure etcd's client
      kubeforge.machine.files:
        files:
          - {copy: "{{ etcd_files }}", dest: /etc/kubernetes, names: [pki/etcd/ca.crt, pki/etcd/healthcheck-client.crt]}
          - {copy: "{{ etcd_files }}", dest: /etc/kubernetes, names: [pki/etcd/healthcheck-client.key], mode: "0600", secret: true}
          - {template: launcher.j2, dest: /usr/local/bin/etcdctl, mode: "0755", secret: true, vars: "{{ etcd_release }}"}
          - {template: launcher.j2, dest: /usr/local/bin/etcdutl, mode: "0755", secret: true, vars: "{{ etcd_release }}"}

- name: API server
  hosts: control_plane
  gather_facts: false
  tags: [adopt_apiserver]
  tasks:
    - name: Configure
      ansible.builtin.import_role: {name: kube_apiserver, tasks_from: configure, rolespec_validate: false}
    - name: Create the log directory, which validation needs before systemd creates it
      kubeforge.machine.files:
        directories: [{path: /var/log/kube-apiserver, mode: "0700", owner: kube-apiserver, group: kube-apiserver}]
    - name: Replace the API server
      kubeforge.machine.adoption: {operation: take, names: [kube-apiserver], api_port: "{{ kubeforge_api_server_port }}"}

- name: Controllers
  hosts: control_plane
  gather_facts: false
  tags: [adopt_controllers]
  tasks:
    - name: Configure the controller manager
      ansible.builtin.import_role: {name: kube_controller_manager, tasks_from: configure, rolespec_validate: false}
    - name: Configure the companion, which starts and stops with upstream's controller manager
      ansible.builtin.import_role: {name: kube_controller_manager, tasks_from: companion_configure, rolespec_validate: false}
      when: "'companion-controllers' in kubeforge_features"
    - name: Configure the scheduler
      ansible.builtin.import_role: {name: kube_scheduler, tasks_from: configure, rolespec_validate: false}
    - name: Replace the controller manager and the scheduler
      kubeforge.machine.adoption: {operation: take, names: [kube-controller-manager, kube-scheduler]}

- name: Datastore
  hosts: etcd
  gather_facts: false
  tags: [adopt_etcd]
  tasks:
    - name: Configure
      ansible.builtin.import_role: {name: etcd, tasks_from: configure, rolespec_validate: false}
    - name: Replace etcd
      kubeforge.machine.adoption: {operation: take, names: [etcd], members: "{{ kubeforge_etcd_endpoints[1:] }}"}

- name: Kubelet
  hosts: cluster
  gather_facts: false
  tags: [adopt_node]
  tasks:
    - name: Configure
      ansible.builtin.import_role: {name: kubelet, tasks_from: configure, rolespec_validate: false}
    - name: Replace the kubelet
      kubeforge.machine.adoption: {operation: take, names: [kubelet]}
    - name: Configure kube-proxy
      ansible.builtin.import_role: {name: kube_proxy, tasks_from: configure, rolespec_validate: false}
      when: kubeforge_kube_proxy | default(true)
    - name: Start KubeForge's kube-proxy as soon as the pod exits
      kubeforge.machine.adoption: {operation: await_pod_exit}
      when: kubeforge_kube_proxy | default(true)

- name: Service proxy
  hosts: cluster
  gather_facts: false
  tags: [adopt_proxy]
  tasks:
    - name: Replace kube-proxy
      kubeforge.machine.adoption: {operation: take, names: [kube-proxy]}

- name: Finish
  hosts: all
  gather_facts: false
  tags: [adopt_finish]
  tasks:
    - name: Delete the saved files
      kubeforge.machine.adoption: {operation: finish}

- name: Undo
  hosts: all
  gather_facts: false
  tasks:
    - name: Restore the kubelet
      kubeforge.machine.adoption: {operation: restore, names: [kubelet]}
      tags: [adopt_undo_node]
    - name: Stop KubeForge's kube-proxy as soon as the pod starts
      kubeforge.machine.adoption: {operation: await_pod_start}
      when: kubeforge_kube_proxy | default(true)
      tags: [adopt_undo_node]
    - name: Restore kube-proxy's pod
      kubeforge.machine.adoption: {operation: restore, names: [kube-proxy]}
      tags: [adopt_undo_proxy]
    - name: Restore etcd
      kubeforge.machine.adoption:
        operation: restore
        names: [etcd]
        members: "{{ kubeforge_etcd_endpoints[1:] }}"
        api_port: "{{ kubeforge_api_server_port }}"
      tags: [adopt_undo_etcd]
    - name: Restore the controller manager and the scheduler
      kubeforge.machine.adoption: {operation: restore, names: [kube-controller-manager, kube-scheduler]}
      tags: [adopt_undo_controllers]
    - name: Restore the API server
      kubeforge.machine.adoption: {operation: restore, names: [kube-apiserver], api_port: "{{ kubeforge_api_server_port }}"}
      tags: [adopt_undo_apiserver]
    - name: Remove KubeForge
      kubeforge.machine.adoption: {operation: remove, etcd_data_hex: "{{ kubeforge_etcd_directories[inventory_hostname] | default('') }}"}
      tags: [adopt_remove]
