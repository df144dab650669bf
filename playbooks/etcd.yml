---
# One step of an etcd upgrade on one member. kubeforge/rollout/etcd.py sets the variables.

- name: Upgrade etcd
  hosts: etcd
  gather_facts: false
  tasks:
    - name: Inspect the machine
      kubeforge.machine.facts:

    # An interrupted step is resumed and not reverted, because the cluster may already have switched to the new version.
    - name: Start the upgrade step
      kubeforge.machine.rollout: {operation: resume}

    - name: Run an etcd member
      ansible.builtin.import_role: {name: etcd, rolespec_validate: false}

    - name: Wait for the member
      kubeforge.machine.rollout: {operation: finish}

    - name: Commit the upgrade step
      kubeforge.machine.rollout: {operation: commit}

    - name: Finish the upgrade step
      kubeforge.machine.rollout: {operation: begin}

    - name: Wait until the cluster has switched to the new version
      kubeforge.machine.etcd_version:
        version: "{{ etcd_release.version }}"
        entries: "{{ kubeforge_etcd_entries | default(0) }}"
      when: kubeforge_etcd_last
