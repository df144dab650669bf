---
- name: Configure the API server
  kubeforge.machine.files:
    directories:
      - {path: /etc/kubernetes}
      - {path: /etc/kubernetes/pki}
      - {path: /etc/kubernetes/pki/etcd}
    files: "{{ __kube_apiserver_written }}"
  register: __kube_apiserver_files
