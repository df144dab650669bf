---
# Configures every machine as the inventory describes. It is idempotent, and serves both installation and later changes.
# No task waits for another machine until the last play. Services start in the background and retry their connections.
# `kubeforge` runs only the roles whose inputs have changed, by their tags: see kubeforge/converge/selection.py.
# On a running cluster it runs several times, as a rollout: see kubeforge/rollout/config_rollout.py.
# With kubeforge_keeps_records, machines record each role's files. No role removes itself: the last task removes what is no longer wanted.
# group_vars derives the roles' variables from settings that `kubeforge` has validated, and the tests check them against the
# roles' argument specs. Validation is off here, because it would make up a quarter of the tasks in every run.

- name: Base
  hosts: all
  gather_facts: false
  strategy: free
  tasks:
    - name: Check for an interrupted rollout
      kubeforge.machine.rollout: {operation: begin}
      tags: [always]
    - name: Base system
      ansible.builtin.import_role: {name: base, rolespec_validate: false}

- name: Datastore
  hosts: etcd
  gather_facts: false
  tasks:
    - name: Run an etcd member
      ansible.builtin.import_role: {name: etcd, rolespec_validate: false}

- name: Runtime
  hosts: cluster
  gather_facts: false
  strategy: free
  tasks:
    - name: Python services
      ansible.builtin.import_role: {name: python_services, rolespec_validate: false}

- name: Upstream's components
  hosts: upstream
  gather_facts: false
  strategy: free
  tasks:
    - name: Install upstream's binaries
      kubeforge.machine.software:
        packages: "{{ kubeforge_upstream | map('extract', kubeforge_software) }}"

- name: Control plane
  hosts: control_plane
  gather_facts: false
  tasks:
    - name: API server
      ansible.builtin.import_role: {name: kube_apiserver, rolespec_validate: false}

- name: API address
  hosts: api_address
  gather_facts: false
  strategy: free
  tasks:
    - name: Virtual IP
      ansible.builtin.import_role: {name: keepalived, rolespec_validate: false}

- name: Load balancer
  hosts: load_balancer
  gather_facts: false
  strategy: free
  tasks:
    - name: HAProxy
      ansible.builtin.import_role: {name: haproxy, rolespec_validate: false}

# New kubelets wait for the controller manager, which signs their certificates and assigns their pod CIDRs.
- name: Controllers
  hosts: control_plane
  gather_facts: false
  strategy: free
  tasks:
    - name: Scheduler
      ansible.builtin.import_role: {name: kube_scheduler, rolespec_validate: false}
    - name: Controller manager
      ansible.builtin.import_role: {name: kube_controller_manager, rolespec_validate: false}

- name: Nodes
  hosts: cluster
  gather_facts: false
  strategy: free
  tasks:
    - name: CNI plugins
      ansible.builtin.import_role: {name: cni, rolespec_validate: false}
    - name: Container runtime
      ansible.builtin.import_role: {name: containerd, rolespec_validate: false}
      when: kubeforge_cri_endpoint is undefined
    - name: External container runtime
      kubeforge.machine.shell:
        script: |
          endpoint={{ kubeforge_cri_endpoint | quote }}
          for _ in $(seq 10); do [ -e "${endpoint#unix://}" ] && exit 0; sleep 1; done
          printf '%s %s\n' "there is no socket $endpoint: install and start the runtime on this machine," \
            'or remove `container_runtime.endpoint` to use containerd' >&2
          exit 1
      changed_when: false
      when: kubeforge_cri_endpoint is defined
    - name: Import the images into an external containerd
      kubeforge.machine.images:
        images: "{{ containerd_images }}"
      when: kubeforge_imports_images | default(false)
    - name: Pod network
      ansible.builtin.import_role: {name: kube_network, rolespec_validate: false}
      when: "'kube-network' in kubeforge_features"
    - name: Kubelet
      ansible.builtin.import_role: {name: kubelet, rolespec_validate: false}
    - name: Service proxy
      ansible.builtin.import_role: {name: kube_proxy, rolespec_validate: false}
      when: "'kube-proxy' in kubeforge_features"
    - name: Certificate renewal
      ansible.builtin.import_role: {name: renewal, rolespec_validate: false}

- name: Third-party network
  hosts: foreign_network
  gather_facts: false
  strategy: free
  tasks:
    - name: Prepare for a third-party CNI plugin
      ansible.builtin.import_role: {name: cni, tasks_from: foreign, rolespec_validate: false}
      tags: [cni]

- name: Node storage
  hosts: node_storage
  gather_facts: false
  strategy: free
  tasks:
    - name: Check that no volume stays behind in another directory
      kubeforge.machine.prune: {features: {}, wanted: [], only_volumes: true, volume_directory: "{{ node_storage_path }}"}
      tags: [node_storage, node_storage_configure]
    - name: Local volumes
      ansible.builtin.import_role: {name: node_storage, rolespec_validate: false}

- name: Gateways
  hosts: gateways
  gather_facts: false
  strategy: free
  tasks:
    - name: Ingress and Gateway API
      ansible.builtin.import_role: {name: gateway, rolespec_validate: false}

- name: Logs
  hosts: log_shippers
  gather_facts: false
  strategy: free
  tasks:
    - name: Log shipping
      ansible.builtin.import_role: {name: log_shipper, rolespec_validate: false}

- name: Monitoring
  hosts: metrics_relays
  gather_facts: false
  strategy: free
  tasks:
    - name: Metrics relay
      ansible.builtin.import_role: {name: metrics_relay, rolespec_validate: false}

- name: Cluster services
  hosts: control_plane
  gather_facts: false
  strategy: free
  tasks:
    - name: Cluster DNS
      ansible.builtin.import_role: {name: cluster_dns, rolespec_validate: false}
      when: "'cluster-dns' in kubeforge_features"
    - name: Metrics server
      ansible.builtin.import_role: {name: metrics_server, rolespec_validate: false}
      when: "'metrics-server' in kubeforge_features"

- name: Companion of upstream's controller manager
  hosts: upstream
  gather_facts: false
  strategy: free
  tasks:
    - name: KubeForge's own controllers
      ansible.builtin.import_role: {name: kube_controller_manager, tasks_from: companion, rolespec_validate: false}
      when: "'companion-controllers' in kubeforge_features"

- name: Cloud
  hosts: cloud_controllers
  gather_facts: false
  strategy: free
  tasks:
    - name: Cloud controller manager
      ansible.builtin.import_role: {name: cloud_controller_manager, rolespec_validate: false}

- name: Backups
  hosts: backups
  gather_facts: false
  strategy: free
  tasks:
    - name: Scheduled backups
      ansible.builtin.import_role: {name: cluster_backup, rolespec_validate: false}

- name: Volume backups
  hosts: volume_backups
  gather_facts: false
  strategy: free
  tasks:
    - name: Backups of local volumes
      ansible.builtin.import_role: {name: volume_backup, rolespec_validate: false}
    - name: Storage of volume backups
      ansible.builtin.import_role: {name: volume_store, rolespec_validate: false}
      when: "'volume-store' in kubeforge_features"

- name: Notifications
  hosts: notifiers
  gather_facts: false
  strategy: free
  tasks:
    - name: Notifications about failures
      ansible.builtin.import_role: {name: notifier, rolespec_validate: false}

- name: Wait
  hosts: all
  gather_facts: false
  tasks:
    - name: Wait for the restarted services
      kubeforge.machine.rollout: {operation: finish}
      when: kubeforge_rollout.step | default('') == 'apply'
      tags: [always]
    # A service may depend on a change that is still held back on another machine.
    - name: Wait for the services
      kubeforge.machine.ready:
        names: "{{ kubeforge_units }}"
        release: "{{ base_identity.release | default('') }}"
        held: "{{ kubeforge_rollout is defined and kubeforge_rollout.held is exists }}"
      tags: [always, wait]
    - name: Remove what is no longer wanted
      kubeforge.machine.prune:
        features: "{{ kubeforge_feature_table_json }}"
        # `kubeforge` first stops the leaving ones in waves: see kubeforge/rollout/feature_removal.py.
        wanted: "{{ kubeforge_features + kubeforge_leaving_features | default([]) }}"
        volume_directory: "{{ node_storage_path if 'node-storage' in kubeforge_features else '' }}"
        held: "{{ kubeforge_rollout is defined and kubeforge_rollout.held is exists }}"
        # A virtual IP that is given up has to serve until every node has the new address.
        used_while_held: "{{ [] if kubeforge_api_vip else ['haproxy', 'keepalived'] }}"
      tags: [always, wait]
