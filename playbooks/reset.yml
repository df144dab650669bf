---
# Removes what site.yml installed, and nothing else. Each machine with the datastore first saves a snapshot on its own disk.

- name: Save
  hosts: etcd
  gather_facts: false
  tags: [save]
  vars:
    backup: /var/backups/kubeforge/{{ kubeforge_cluster_name }}-etcd.db
  tasks:
    - name: Create the snapshot directory
      kubeforge.machine.files:
        directories:
          - {path: /var/backups/kubeforge, mode: "0700"}

    - name: Save an etcd snapshot on the etcd machine
      kubeforge.machine.shell:
        script: |
          pgrep -x etcd >/dev/null || exit 0
          # If the member has no quorum or hangs, copy its database file instead.
          ETCDCTL_API=3 timeout 60 etcdctl --dial-timeout=5s --command-timeout=50s --endpoints=https://127.0.0.1:2379 --cacert=/etc/kubernetes/pki/etcd/ca.crt \
            --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt --key=/etc/kubernetes/pki/etcd/healthcheck-client.key \
            snapshot save {{ backup }}.new || cp /var/lib/etcd/member/snap/db {{ backup }}.new || {
            rm -f {{ backup }}.new {{ backup }}.new.part
            test -d /var/lib/etcd/member || exit 0
            echo "cannot save a snapshot in {{ backup }}; free some disk space, or stop etcd to continue without a snapshot" >&2
            exit 1
          }
          chmod 0600 {{ backup }}.new && mv {{ backup }}.new {{ backup }}
      register: __snapshot
      changed_when: __snapshot.stdout != ''

- name: Save SQLite
  hosts: control_plane
  gather_facts: false
  tags: [save]
  tasks:
    - name: Save a snapshot of the SQLite datastore
      when: kubeforge_datastore | default('etcd') == 'sqlite'
      vars:
        data: /var/lib/kube-apiserver/state.db
        backup: /var/backups/kubeforge/{{ kubeforge_cluster_name }}-sqlite.db
      kubeforge.machine.shell:
        script: |
          test -s {{ data }} || exit 0
          umask 077
          mkdir -p "$(dirname {{ backup }})" && rm -f {{ backup }}.new* &&
            python3 -I -c 'import sqlite3, sys; data, copy = map(sqlite3.connect, sys.argv[1:]); data.backup(copy); copy.close()' \
              {{ data }} {{ backup }}.new && sync {{ backup }}.new && mv {{ backup }}.new {{ backup }} || {
            rm -f {{ backup }}.new*
            echo "cannot save a snapshot in {{ backup }}; free some disk space, or move {{ data }} away to continue without one" >&2
            exit 1
          }
          echo saved
      register: __snapshot
      changed_when: __snapshot.stdout != ''

- name: Reset
  hosts: all
  gather_facts: false
  strategy: free
  tasks:
    - name: Uninstall KubeForge
      vars:
        volumes: /var/lib/kubeforge/volumes
        any_uid: "????????-????-????-????-????????????"
      kubeforge.machine.reset:
        features: "{{ kubeforge_feature_table }}"
        wanted: "{{ kubeforge_features }}"
        pod_cidrs: "{{ kubeforge_pod_cidr.split(',') if inventory_hostname in groups.cluster else [] }}"
        container_runtime_endpoint: "{{ kubeforge_cri_endpoint | default('') }}"
        mounts: [/var/lib/kubelet/]
        kept: >-
          {{ [kubeforge_node_storage_path | default(volumes)] | product(kubeforge_kept_volumes[inventory_hostname] | default([]))
             | map('join', '/') }}
        cleanups:
          - /opt/kubeforge/venv/bin/kube-proxy --cleanup
          - python3 -IS /etc/kubeforge/firewall.py /etc/kubeforge/firewall.json remove
          - python3 -IS /etc/kubeforge/network-migration/migration_routes.py /etc/kubeforge/network-migration/routes.json remove
        # A machine can have these programs for other purposes. Their files are deleted only if KubeForge set them up.
        services:
          containerd: [/var/lib/containerd, /etc/containerd/config.toml, /etc/crictl.yaml]
          etcd: [/var/lib/etcd]
          gateway: [/var/lib/gateway]
          haproxy: [/etc/haproxy/haproxy.cfg]
          keepalived: [/etc/keepalived/keepalived.conf]
        links: [cni0]
        tables: [ip kube-proxy, ip6 kube-proxy, inet kube-proxy-dns, inet kubeforge-network, inet kubeforge-policy, inet kubeforge-ipsec]
        paths:
          - /etc/kubernetes
          - /etc/systemd/system/*.service.d/kubeforge.conf
          - /etc/cni/net.d/10-kubeforge.conflist
          - /etc/swanctl/*/kubeforge*
          - /etc/NetworkManager/conf.d/kubeforge-cni.conf
          - /etc/systemd/networkd.conf.d/kubeforge*.conf
          - /etc/needrestart/conf.d/kubeforge.conf
          - /etc/haproxy/kubernetes-ca.crt
          - /etc/modules-load.d/kubeforge*.conf
          - /etc/sysctl.d/90-kubeforge.conf
          - /etc/systemd/logind.conf.d/99-kubelet.conf
          - /etc/systemd/logind.conf.d/zz-kubelet.conf
          - /etc/tmpfiles.d/kubeforge-network.conf
          - /etc/apt/apt.conf.d/05kubeforge
          - /etc/apt/apt.conf.d/52kubeforge
          - /etc/apt/apt.conf.d/52kubeforge-python
          - /etc/apt/apt.conf.d/99proxy-kubeforge
          - /etc/apt/apt.conf.d/99cas-kubeforge
          - /var/lib/apt/kubeforge-cas.pem
          - /etc/systemd/system/containerd.service.d/kubeforge-proxy.conf
          - /etc/kubeforge-cas
          - /etc/kubeforge
          - /run/kubeforge-rollout*
          - /run/kubeforge-runtime
          - /run/kubeforge-vip.*
          - /opt/cni/bin/kubeforge-ipam
          - /opt/kubeforge
          - "{{ kubeforge_kubelet_certificates | default('/var/lib/kubelet/pki') }}/kubelet-*.pem"
          - /var/lib/kubelet
          # In a directory that the administrator chose, only KubeForge's volumes are deleted.
          - "{{ volumes if kubeforge_node_storage_path | default(volumes) == volumes else kubeforge_node_storage_path ~ '/pvc-' ~ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/snapshot-{{ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/new-pvc-{{ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/new-snapshot-{{ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/incoming-pvc-{{ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/paused-pvc-{{ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/replaced-pvc-{{ any_uid }}-*"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/.hold-pvc-{{ any_uid }}"
          - "{{ kubeforge_node_storage_path | default(volumes) }}/.project-ids.json"
          - /var/lib/kube-apiserver
          # Podman and nerdctl keep their own networks next to these.
          - /var/lib/cni/networks/kubeforge
          - /var/lib/cni/results/kubeforge-*
          - /var/lib/cni/kubeforge-chained-plugins.json
          - /var/lib/cni/results/cni-loopback-*
          - /var/log/kube-apiserver
          - /var/log/log-shipper
          - /var/log/pods
          - /var/log/containers
          - /run/cni-ipam-state/kubeforge
          - /run/kube-network
        linked:  # remote/reset.py has those that `adopt --undo` removes too.
          /etc/kubernetes: [pki, manifests, "*.conf", "*.yaml", "*.zip"]
          /var/lib/kubelet: [pki, pods, plugins, plugins_registry, config.yaml, device-plugins, pod-resources, pods-api,
                             checkpoints, image_manager, "*_state", allocation.json, resource-claims.json]
          /var/lib/etcd: [member*, restored]
          /var/lib/containerd: [io.containerd.*, tmpmounts]
          /var/lib/kubeforge/volumes: ["pvc-{{ any_uid }}"]
          /var/log/pods: ["*_*_*"]
        unused_directories:
          - /etc/containerd/certs.d/*
          - /etc/containerd/certs.d
          - /etc/containerd/conf.d
          - /etc/containerd
          - /etc/cni/net.d
          - /etc/cni
          - /etc/needrestart/conf.d
          - /etc/needrestart
          - /etc/systemd/networkd.conf.d
          - /etc/systemd/logind.conf.d
          - /etc/systemd/system/containerd.service.d
          - /etc/systemd/system/gateway-haproxy.service.d
          - /etc/systemd/system/haproxy.service.d
          - /etc/systemd/system/keepalived.service.d
          - /opt/containerd/*
          - /opt/containerd
          - /opt/cni/bin
          - /opt/cni
          - /run/cni-ipam-state
          - /var/lib/cni/*
          - /var/lib/cni
        written:
          - /etc/containerd/certs.d/*/hosts.toml
          - /etc/containerd/certs.d/*/ca.crt
          - /etc/systemd/system/*.service
          - /etc/systemd/system/cluster-backup.timer
          - /etc/systemd/system/kubeforge-notifier.timer
          - /etc/systemd/system/kubeforge-volume-backup.timer
          - /etc/systemd/system/kubeforge-volume-proof.timer
          - /etc/systemd/system/kubeforge-volume-store.socket
          - /etc/systemd/system/*.service.d/*.conf
          - /usr/local/bin/crictl
          - /usr/local/bin/ctr
          - /usr/local/bin/kubectl
          - /usr/local/bin/etcd[cu]tl
          - /opt/bin/*ctl
          - /opt/bin/ctr
          - /opt/bin/etcdutl
        users: [etcd, haproxy]
        group: kubernetes
