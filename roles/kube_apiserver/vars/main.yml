---
__kube_apiserver_pki: /etc/kubernetes/pki
__kube_apiserver_log: /var/log/kube-apiserver
# A custom policy with a custom destination is a complete audit configuration. Other audit flags adjust ours.
__kube_apiserver_audited: >-
  {{ kube_apiserver_hardened and not ('audit-policy-file' in kube_apiserver_extra_flags
     and ('audit-log-path' in kube_apiserver_extra_flags or 'audit-webhook-config-file' in kube_apiserver_extra_flags)) }}
__kube_apiserver_hardening:
  profiling: false
  tls-cipher-suites: "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,\
    TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
__kube_apiserver_audit:
  audit-log-compress: true
  audit-log-maxage: 30
  audit-log-maxbackup: 10
  audit-log-maxsize: 100
  audit-log-path: "{{ __kube_apiserver_log }}/audit.log"
  audit-policy-file: /etc/kubernetes/audit-policy.yaml
__kube_apiserver_flags:
  advertise-address: "{{ kube_apiserver_advertise_address }}"
  allow-privileged: true
  authorization-mode: "{{ none if 'authorization-config' in kube_apiserver_extra_flags else 'Node,RBAC' }}"
  bind-address: "{{ kube_apiserver_bind_address }}"
  client-ca-file: "{{ __kube_apiserver_pki }}/ca.crt"
  datastore: "{{ kube_apiserver_datastore or none }}"
  enable-admission-plugins: NodeRestriction
  enable-bootstrap-token-auth: true
  enable-user-token-auth: true
  encryption-provider-config: "{{ __kube_apiserver_pki ~ '/encryption.yaml' if kube_apiserver_encryption_at_rest else none }}"
  etcd-cafile: "{{ __kube_apiserver_etcd_file ~ 'etcd/ca.crt' if __kube_apiserver_etcd_file else none }}"
  etcd-certfile: "{{ __kube_apiserver_etcd_file ~ 'apiserver-etcd-client.crt' if __kube_apiserver_etcd_file else none }}"
  etcd-keyfile: "{{ __kube_apiserver_etcd_file ~ 'apiserver-etcd-client.key' if __kube_apiserver_etcd_file else none }}"
  etcd-servers: "{{ kube_apiserver_etcd_servers | join(',') or none }}"
  feature-gates: "{{ __kube_apiserver_gates or none }}"
  kubelet-certificate-authority: "{{ __kube_apiserver_pki ~ '/ca.crt' if kube_apiserver_verify_kubelets else none }}"
  kubelet-client-certificate: "{{ __kube_apiserver_pki }}/apiserver-kubelet-client.crt"
  kubelet-client-key: "{{ __kube_apiserver_pki }}/apiserver-kubelet-client.key"
  kubelet-preferred-address-types: InternalIP,ExternalIP,Hostname
  runtime-config: "{{ 'scheduling.k8s.io/v1beta1=true' if kube_apiserver_feature_gates.GenericWorkload | default(false) else none }}"
  proxy-client-cert-file: "{{ __kube_apiserver_pki }}/front-proxy-client.crt"
  proxy-client-key-file: "{{ __kube_apiserver_pki }}/front-proxy-client.key"
  requestheader-allowed-names: front-proxy-client
  requestheader-client-ca-file: "{{ __kube_apiserver_pki }}/front-proxy-ca.crt"
  requestheader-extra-headers-prefix: X-Remote-Extra-
  requestheader-group-headers: X-Remote-Group
  requestheader-username-headers: X-Remote-User
  secure-port: "{{ kube_apiserver_secure_port }}"
  service-account-extend-token-expiration: "{{ none if kube_apiserver_extends_tokens else false }}"
  service-account-issuer: "{{ kube_apiserver_service_account_issuer }}"
  service-account-key-file: "{{ __kube_apiserver_pki }}/sa.pub"
  service-account-signing-key-file: "{{ __kube_apiserver_pki }}/sa.key"
  service-cluster-ip-range: "{{ kube_apiserver_service_cluster_ip_range }}"
  service-node-port-range: "{{ kube_apiserver_service_node_port_range }}"
  shutdown-delay-duration: "{{ kube_apiserver_shutdown_delay if kube_apiserver_shutdown_delay != '0s' else none }}"
  # Without this flag, upstream's API server waits a minute for open watches when it shuts down.
  shutdown-watch-termination-grace-period: "{{ '2s' if kube_apiserver_upstream else none }}"
  tls-cert-file: "{{ __kube_apiserver_pki }}/apiserver.crt"
  tls-private-key-file: "{{ __kube_apiserver_pki }}/apiserver.key"
  tracing-config-file: "{{ __kube_apiserver_tracing_file.dest if kube_apiserver_tracing else none }}"
  v: "{{ kube_apiserver_log_verbosity }}"
__kube_apiserver_etcd_file: "{{ __kube_apiserver_pki ~ '/' if kube_apiserver_etcd_servers else '' }}"
__kube_apiserver_gates: >-
  {% for name, on in kube_apiserver_feature_gates | dictsort %}{{ name }}={{ on | lower }}{{ '' if loop.last else ',' }}{% endfor %}
# Upstream's binary does not split this flag at commas.
__kube_apiserver_issuers: >-
  {{ kube_apiserver_extra_flags.get('service-account-issuer', kube_apiserver_service_account_issuer).split(',') }}
__kube_apiserver_admission_plugins: >-
  {{ (__kube_apiserver_flags | combine(kube_apiserver_extra_flags))['enable-admission-plugins'].split(',') | select | list }}
__kube_apiserver_unit:
  is_sole: "{{ kube_apiserver_is_sole }}"
  description: Kubernetes API server
  calls_outside: true
  program: "{{ kube_apiserver_upstream.program | default(kube_apiserver_program) }}"
  omitted_flags: "{{ kube_apiserver_upstream.omitted_flags | default([]) }}"
  flags: >-
    {{ __kube_apiserver_flags | combine(__kube_apiserver_hardening if kube_apiserver_hardened else {},
       __kube_apiserver_audit if __kube_apiserver_audited else {}, kube_apiserver_extra_flags,
       {'enable-admission-plugins': (__kube_apiserver_admission_plugins + ['DenyServiceExternalIPs']) | unique | join(',')}
       if kube_apiserver_deny_external_ips else {},
       {'service-account-issuer': __kube_apiserver_issuers} if kube_apiserver_upstream else {}) }}
  user: kube-apiserver
  after: [etcd.service]
  capabilities: >-
    {{ 'CAP_NET_BIND_SERVICE' if kube_apiserver_extra_flags.get('secure-port', kube_apiserver_secure_port) | int < 1024 else '' }}
  service: >-
    {{ ['StateDirectory=kube-apiserver kubeforge/kube-apiserver', 'StateDirectoryMode=0700',
        'Environment=KUBEFORGE_DATASTORE_RECORD=/var/lib/kubeforge/kube-apiserver',
        'LogsDirectory=kube-apiserver', 'LogsDirectoryMode=0700']
       + (['Environment=KUBEFORGE_APISERVER_WORKERS=1'] if kube_apiserver_shared_host else []) }}
# Paths relative to /etc/kubernetes. Only the service's user can read the secret files.
__kube_apiserver_public: >-
  {{ ['pki/ca.crt', 'pki/apiserver.crt', 'pki/apiserver-kubelet-client.crt', 'pki/front-proxy-ca.crt',
      'pki/front-proxy-client.crt', 'pki/sa.pub']
     + (['pki/apiserver-etcd-client.crt', 'pki/etcd/ca.crt'] if kube_apiserver_etcd_servers else []) }}
__kube_apiserver_secret: >-
  {{ ['pki/apiserver.key', 'pki/apiserver-kubelet-client.key', 'pki/front-proxy-client.key', 'pki/sa.key']
     + kube_apiserver_extra_files
     + (['pki/apiserver-etcd-client.key'] if kube_apiserver_etcd_servers else [])
     + (['pki/encryption.yaml'] if kube_apiserver_encryption_at_rest else []) }}
__kube_apiserver_own_files:
  - {copy: "{{ kube_apiserver_files }}", dest: /etc/kubernetes, names: "{{ __kube_apiserver_public }}"}
  - copy: "{{ kube_apiserver_files }}"
    dest: /etc/kubernetes
    names: "{{ __kube_apiserver_secret }}"
    mode: "0600"
    owner: kube-apiserver
    group: kube-apiserver
    secret: true
  - {copy: "{{ kube_apiserver_files }}", dest: /etc/kubernetes, names: [admin.conf], mode: "0600", secret: true}
  - template: service.j2
    dest: /etc/systemd/system/kube-apiserver.service
    vars: {unit: "{{ __kube_apiserver_unit }}"}
# An adopted machine may have its own audit policy at this path, so ours is written only if it is used.
__kube_apiserver_policy: {template: audit-policy.yaml.j2, dest: /etc/kubernetes/audit-policy.yaml}
__kube_apiserver_tracing_file: {template: tracing.yaml.j2, dest: /etc/kubernetes/kube-apiserver-tracing.yaml}
__kube_apiserver_written: >-
  {{ ([__kube_apiserver_policy] if __kube_apiserver_unit.flags.get('audit-policy-file') == __kube_apiserver_policy.dest else [])
     + ([__kube_apiserver_tracing_file] if kube_apiserver_tracing else []) + __kube_apiserver_own_files }}
