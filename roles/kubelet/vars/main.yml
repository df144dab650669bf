---
__kubelet_resolv_conf_path: /etc/kubernetes/resolv.conf
__kubelet_providers_path: /var/lib/kubelet/credential-providers.yaml
__kubelet_flags:
  bootstrap-kubeconfig: /etc/kubernetes/bootstrap-kubelet.conf
  cloud-provider: "{{ kubelet_cloud_provider or none }}"
  config: /var/lib/kubelet/config.yaml
  hostname-override: "{{ kubelet_node_name }}"
  image-credential-provider-bin-dir: "{{ kubelet_program | dirname if kubelet_credential_providers else none }}"
  image-credential-provider-config: "{{ __kubelet_providers_path if kubelet_credential_providers else none }}"
  kubeconfig: /etc/kubernetes/kubelet.conf
  node-ip: "{{ kubelet_node_ip }}"
  node-labels: "{{ __kubelet_labels or none }}"
  register-with-taints: "{{ __kubelet_taints or none }}"
  v: "{{ kubelet_log_verbosity }}"
__kubelet_labels: >-
  {% for name, value in kubelet_node_labels | dictsort %}{{ name }}={{ value }}{{ '' if loop.last else ',' }}{% endfor %}
__kubelet_taints: >-
  {% for taint in kubelet_node_taints %}{{ taint.key }}{{ '=' ~ taint.value if taint.value | default('') else ''
  }}:{{ taint.effect }}{{ '' if loop.last else ',' }}{% endfor %}
__kubelet_config:
  apiVersion: kubelet.config.k8s.io/v1beta1
  kind: KubeletConfiguration
  authentication:
    anonymous: {enabled: false}
    webhook: {enabled: true}
    x509: {clientCAFile: /etc/kubernetes/pki/ca.crt}
  authorization: {mode: Webhook}
  cgroupDriver: "{{ kubelet_cgroup_driver }}"
  clusterDNS: ["{{ kubelet_cluster_dns }}"]
  clusterDomain: "{{ kubelet_cluster_domain }}"
  containerRuntimeEndpoint: "{{ kubelet_container_runtime_endpoint }}"
  failSwapOn: false
  featureGates: "{{ kubelet_feature_gates }}"
  healthzBindAddress: 127.0.0.1
  maxPods: "{{ kubelet_max_pods }}"
  providerID: "{{ kubelet_provider_id }}"
  resolvConf: "{{ __kubelet_resolv_conf_path if kubelet_resolv_conf else kubelet_resolver }}"
  rotateCertificates: true
  serverTLSBootstrap: true
  staticPodPath: /etc/kubernetes/manifests
  tlsMinVersion: VersionTLS12
__kubelet_hardening:
  podPidsLimit: 4096
  seccompDefault: true
  # The kubelet uses these cipher suites by default; hardening lists them explicitly.
  tlsCipherSuites:
    - TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
    - TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
    - TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
    - TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
__kubelet_remove_token: "/bin/rm --force {{ __kubelet_flags['bootstrap-kubeconfig'] }}"
# Upstream's kubelet reports readiness before it has a certificate, and could not restart without the token.
__kubelet_remove_token_later: >-
  /usr/bin/timeout 120 /bin/sh -c 'while [ -e {{ __kubelet_flags['bootstrap-kubeconfig'] }} ]
  && [ ! -e "$$1/kubelet-client-current.pem" ]; do sleep 0.5; done; {{ __kubelet_remove_token }}' sh
  {{ kubelet_extra_flags['cert-dir'] | default('/var/lib/kubelet/pki') | to_json(ensure_ascii=false) | replace('%', '%%') | replace('$', '$$') }}
# Pods outlive the kubelet and the runtime, so a shutdown would wait 90 seconds for their processes.
__kubelet_stop_pods: >-
  /bin/sh -c 'systemctl is-system-running | grep -qx stopping || exit 0; exec "$$@"' sh
  {{ kubelet_program | dirname }}/python3 -I -m control_plane.node.kubelet.stop_pods
  {{ kubelet_container_runtime_endpoint | to_json(ensure_ascii=false) | replace('%', '%%') | replace('$', '$$') }}
  --shutdown {{ kubelet_config.shutdownGracePeriod | default('0s', true) | string | regex_replace('[^0-9a-z.]', '') }}
# The kubelet would not see the containers of its previous runtime, and would start them a second time.
__kubelet_leave_runtime: >-
  /bin/sh -c 'old=$$(cat /run/kubeforge-runtime 2>/dev/null); [ "$${old:-$$1}" = "$$1" ]
  || "$$0" -I -m control_plane.node.kubelet.leave_runtime "$$old" "$$1" && echo "$$1" >/run/kubeforge-runtime'
  {{ kubelet_program | dirname }}/python3
  {{ kubelet_extra_flags['container-runtime-endpoint'] | default(kubelet_config.containerRuntimeEndpoint)
     | default(kubelet_container_runtime_endpoint) | to_json(ensure_ascii=false) | replace('%', '%%') | replace('$', '$$') }}
__kubelet_unit:
  description: Kubernetes kubelet
  calls_outside: true
  program: "{{ kubelet_upstream.program | default(kubelet_program) }}"
  omitted_flags: "{{ kubelet_upstream.omitted_flags | default([]) }}"
  flags: "{{ __kubelet_flags | combine(kubelet_extra_flags) }}"
  # At a shutdown, the runtime must outlive this unit, which stops the pods. systemd ignores those that are not installed.
  after: [containerd.service, crio.service, cri-docker.service, docker.service]
  # The container runtime must see the kubelet's mounts. Do not add Protect* or Private* options, which create a mount namespace.
  service:
    - "ExecStartPre={{ __kubelet_leave_runtime }}"
    # The kubelet reports readiness once it has a client certificate, so the bootstrap token is no longer needed.
    - "ExecStartPost=-{{ __kubelet_remove_token_later if kubelet_upstream else __kubelet_remove_token }}"
    - "ExecStopPost=-{{ __kubelet_stop_pods }}"
    - KillMode=process
    - Delegate=yes
    - CPUAccounting=true
    - MemoryAccounting=true
    - RestrictRealtime=yes
    - LockPersonality=yes
    - SystemCallArchitectures=native
