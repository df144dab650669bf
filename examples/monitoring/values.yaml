# Values for the chart kube-prometheus-stack, on a cluster with `monitoring: {enabled: true}`. See docs/metrics.md.

# The chart looks for these components as pods. Their rules and dashboards stay enabled.
kubeControllerManager: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeScheduler: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeEtcd: {service: {enabled: false}, serviceMonitor: {enabled: false}}
kubeProxy: {service: {enabled: false}, serviceMonitor: {enabled: false}}

prometheus:
  additionalServiceMonitors:
    - name: kubeforge
      jobLabel: app.kubernetes.io/name
      namespaceSelector: {matchNames: [kube-system]}
      selector: {matchLabels: {kubeforge.io/metrics: "true"}}
      endpoints:
        - port: https-metrics
          scheme: https
          bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
          # The certificates are self-signed, like that of kubeadm's scheduler.
          tlsConfig: {insecureSkipVerify: true}
          relabelings:
            # Tells metrics-relay which component to scrape.
            - {sourceLabels: [__meta_kubernetes_service_label_app_kubernetes_io_name], targetLabel: __param_component}

additionalPrometheusRulesMap:
  kubeforge:
    groups:
      - name: kubeforge
        rules:
          # Controller managers that are not the leader report 0.
          - alert: KubeForgeBackupFailed
            expr: max(kubeforge_backup_last_failure_timestamp_seconds) > max(kubeforge_backup_last_success_timestamp_seconds)
            for: 5m
            labels: {severity: warning}
            annotations:
              summary: The last scheduled backup failed.
              description: "See: kubeforge logs -u cluster-backup"
          # Raise the threshold if backup.schedule is longer than a day. The time is 0 until the first backup.
          - alert: KubeForgeBackupTooOld
            expr: time() - max(kubeforge_backup_last_success_timestamp_seconds > 0) > 26 * 3600
            for: 1h
            labels: {severity: warning}
            annotations:
              summary: There is no backup from the last 26 hours.
              description: "Check the setting backup.schedule, and run: kubeforge backup"
          # Certificates are renewed 30 days before they expire. Lower the threshold if pki.renew_before is shorter.
          - alert: KubeForgeCertificateNotRenewed
            expr: kubeforge_certificate_expiration_timestamp_seconds{path!~".*ca[.]crt"} - time() < 14 * 86400
            for: 1h
            labels: {severity: critical}
            annotations:
              summary: A certificate expires within 14 days.
              description: "{{ $labels.path }} on {{ $labels.instance }} was not renewed. Run: kubeforge up"
          - alert: KubeForgeCAExpiring
            expr: min by (path) (kubeforge_certificate_expiration_timestamp_seconds{path=~".*ca[.]crt"}) - time() < 90 * 86400
            for: 1h
            labels: {severity: warning}
            annotations:
              summary: A certificate authority expires within 90 days.
              description: "{{ $labels.path }} is not renewed automatically. See: kubeforge rotate --help"
          - alert: KubeForgeEventLoopStalls
            expr: >-
              sum by (job, instance) (increase(kubeforge_event_loop_stall_seconds_count[10m]))
              - sum by (job, instance) (increase(kubeforge_event_loop_stall_seconds_bucket{le="0.5"}[10m])) > 5
            for: 15m
            labels: {severity: warning}
            annotations:
              summary: A service repeatedly stalls for more than half a second.
              description: "The log of {{ $labels.job }} on {{ $labels.instance }} shows where it stalled."
          - alert: KubeForgeLogsLost
            expr: increase(kubeforge_logs_lost_bytes_total[15m]) > 0
            labels: {severity: warning}
            annotations:
              summary: Logs were dropped because the log backend was unavailable.
              description: "See: kubeforge logs -u log-shipper"
