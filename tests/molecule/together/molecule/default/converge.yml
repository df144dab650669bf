---
- name: Converge
  hosts: cluster
  gather_facts: false
  pre_tasks:
    - name: Look at the machine
      kubeforge.machine.facts:
  roles:
    - python_services
    - cni
    - containerd
    - kube_apiserver
    - kube_scheduler
    - kube_controller_manager
    - cloud_controller_manager
    - kubelet
    - kube_network
    - kube_proxy
    - cluster_dns
    - metrics_server
    - node_storage
    - gateway
    - log_shipper
    - metrics_relay
    - cluster_backup
    - renewal
