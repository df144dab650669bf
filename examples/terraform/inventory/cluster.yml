# The cluster's settings. The machines are in machines.json, which comes from inventory.tf.
all:
  vars:
    ansible_user: root              # or a user with sudo
    kubeforge:
      name: my-cluster
      api:
        vip: 192.0.2.10             # an unused address in the control plane's subnet
      backup:
        schedule: "30 3 * * *"
