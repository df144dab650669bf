---
# Remaining volumes could no longer be mounted once the service is removed.
- name: Check for remaining volumes
  kubeforge.machine.shell:
    script: |
      count=0
      for one in '{{ node_storage_path }}'/pvc-* '{{ node_storage_path }}'/snapshot-*; do
        [ ! -e "$one" ] || count=$((count + 1))
      done
      [ "$count" != 0 ] || exit 0
      echo "node_storage.enabled is false, and {{ node_storage_path }} still has volumes or snapshots ($count):" \
        "delete their PVCs and VolumeSnapshots first, or move retained volumes elsewhere" >&2
      exit 1
  when: node_storage_state == 'absent'
  changed_when: false
  check_mode: false
