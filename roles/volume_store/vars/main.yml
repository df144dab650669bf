---
__volume_store_config:
  address: "{{ volume_store_address }}"
  target: "{{ volume_store_target }}"
  store: "{{ volume_store_store }}"
  keep: "{{ volume_store_keep }}"
  schedule: "{{ volume_store_schedule }}"
  restic: "{{ volume_store_restic }}"
__volume_store_unit:
  description: Storage of the nodes' volume backups
  calls_outside: true
  program: "{{ volume_store_program }}"
  folder: "{{ volume_store_target if volume_store_target.startswith('/') else '' }}"
  flags: {v: "{{ volume_store_log_verbosity }}"}
  type: exec
  after: [kubeforge-volume-store.socket]
  dependencies: [Requires=kubeforge-volume-store.socket]
  service:
    # It exits when it is idle, and the socket starts it again.
    - Restart=no
    - UMask=0077
    - NoNewPrivileges=yes
    # It reads the API server's key, which belongs to that service's user.
    - CapabilityBoundingSet=CAP_DAC_OVERRIDE
    - ProtectSystem=full
    - PrivateTmp=yes
    # Pruning needs memory for a repository's index, and must not take it from the API server.
    - OOMScoreAdjust=500
    - MemoryMax=50%
    - OOMPolicy=continue
__volume_store_proof_unit:
  description: Proof of the volumes' copies
  program: "{{ volume_store_program }}"
  folder: "{{ __volume_store_unit.folder }}"
  flags: {prove: true, proof-days: "{{ volume_store_proof_days }}", v: "{{ volume_store_log_verbosity }}"}
  type: exec
  after: [kubeforge-volume-store.socket]
  service:
    - Restart=no
    - RuntimeMaxSec=22h
    - UMask=0077
    - NoNewPrivileges=yes
    - ProtectSystem=full
    - PrivateTmp=yes
    - Nice=19
    - CPUWeight=10
    - IOSchedulingClass=idle
    - OOMScoreAdjust=1000
    - MemoryMax=40%
    - OOMPolicy=continue
