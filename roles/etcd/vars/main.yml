---
__etcd_pki: /etc/kubernetes/pki/etcd
__etcd_host: "{{ '[' ~ etcd_address ~ ']' if ':' in etcd_address else etcd_address }}"
__etcd_has_gates: "{{ etcd_release.version | default('3.4') is version('3.7', '>=') }}"
__etcd_flags:
  name: "{{ etcd_name }}"
  data-dir: "{{ etcd_data_dir }}"
  listen-client-urls: "https://127.0.0.1:{{ etcd_client_port }},https://{{ __etcd_host }}:{{ etcd_client_port }}"
  advertise-client-urls: "https://{{ __etcd_host }}:{{ etcd_client_port }}"
  listen-peer-urls: "https://{{ __etcd_host }}:{{ etcd_peer_port }}"
  initial-advertise-peer-urls: "https://{{ __etcd_host }}:{{ etcd_peer_port }}"
  initial-cluster-token: "{{ etcd_cluster_token }}"
  listen-metrics-urls: "http://127.0.0.1:{{ etcd_metrics_port }}"
  cert-file: "{{ __etcd_pki }}/server.crt"
  key-file: "{{ __etcd_pki }}/server.key"
  client-cert-auth: true
  trusted-ca-file: "{{ __etcd_pki }}/ca.crt"
  peer-cert-file: "{{ __etcd_pki }}/peer.crt"
  peer-key-file: "{{ __etcd_pki }}/peer.key"
  peer-client-cert-auth: true
  peer-trusted-ca-file: "{{ __etcd_pki }}/ca.crt"
  heartbeat-interval: "{{ etcd_heartbeat_interval }}"
  election-timeout: "{{ etcd_election_timeout }}"
  snapshot-count: "{{ etcd_snapshot_count }}"
  quota-backend-bytes: "{{ etcd_quota_backend_bytes }}"
  # etcd 3.7 has feature gates instead of the experimental flags.
  experimental-initial-corrupt-check: "{{ none if __etcd_has_gates else true }}"
  feature-gates: "{{ 'InitialCorruptCheck=true' if __etcd_has_gates else none }}"
  cipher-suites: "{{ __etcd_ciphers if etcd_hardened else none }}"
__etcd_ciphers: "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,\
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
__etcd_others: >-
  {% for member in etcd_members if member.name != etcd_name %}https://{{ '[' ~ member.address ~ ']' if ':' in member.address
  else member.address }}:{{ etcd_client_port }} {% endfor %}
# To keep quorum, a member is restarted only while all the others serve reads. Unlike `endpoint health`,
# a read also succeeds while etcd is over its quota, and raising the quota requires a restart.
__etcd_guard:
  - sh
  - -c
  - >-
    set -f; for member in {{ __etcd_others }}; do ETCDCTL_API=3 etcdctl --endpoints=$member --cacert={{ __etcd_pki }}/ca.crt
    --cert={{ __etcd_pki }}/healthcheck-client.crt --key={{ __etcd_pki }}/healthcheck-client.key get health >/dev/null 2>&1
    || { echo "the member at $member is not healthy"; exit 1; }; done
__etcd_unit:
  description: etcd, the cluster's key-value store
  program: "{{ etcd_release.directory | default('/usr/bin') }}/etcd"
  flags: "{{ __etcd_flags | combine(etcd_extra_flags) }}"
  user: etcd
  service:
    - "ReadWritePaths={{ etcd_data_dir }}"
    # Without pre-vote, a member that returns from a partition deposes the leader. It is the default since etcd 3.5,
    # and 3.3 has no such flag. etcd does not start if both the variable and the flag are set.
    - "Environment={{ '' if 'pre-vote' in etcd_extra_flags else 'ETCD_PRE_VOTE=true' }}"
    # Set as a variable, because etcd 3.3 (Ubuntu 22.04) has no --logger flag and would not start.
    - Environment=ETCD_LOGGER=zap
    # Tells a member without data who its peers are, and whether to start a new cluster or join an existing one.
    - "EnvironmentFile=-{{ etcd_data_dir }}/start.env"
    # Without that file, a member that has lost its data refuses to start, instead of starting a separate, empty cluster.
    - "{{ '' if 'initial-cluster-state' in etcd_extra_flags else 'Environment=ETCD_INITIAL_CLUSTER_STATE=existing' }}"
    - "ExecStartPost=-/bin/rm -f {{ etcd_data_dir }}/start.env"
    - Environment=ETCD_UNSUPPORTED_ARCH={{ etcd_unsupported_arch }}
    - Nice=-5
    - IOSchedulingClass=best-effort
    - IOSchedulingPriority=0
