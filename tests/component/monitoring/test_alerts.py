"""The alert rules in the chart's values, evaluated by promtool."""

import subprocess
from pathlib import Path

import yaml

from tests.component.monitoring.prometheus import RULES

DAY, SAMPLES = 86400, 30 * 15
CERTIFICATE, STALLS = "certificate_expiration_timestamp_seconds", "event_loop_stall_seconds"
SUCCESS, FAILURE = (f"backup_last_{outcome}_timestamp_seconds" for outcome in ("success", "failure"))
#: The first value of each series, and its increase in four minutes.
HEALTHY = {
    SUCCESS: (DAY, 0),
    f'{SUCCESS}{{instance="standby"}}': (0, 0),
    FAILURE: (0, 0),
    f'{CERTIFICATE}{{path="apiserver.crt"}}': (31 * DAY, 0),
    f'{CERTIFICATE}{{path="ca.crt"}}': (365 * DAY, 0),
    f"{STALLS}_count": (0, 100),
    f'{STALLS}_bucket{{le="0.5"}}': (0, 100),
    "logs_lost_bytes_total": (7, 0),
}
CAUSES = {
    "KubeForgeBackupFailed": {FAILURE: (DAY + 1, 0)},
    "KubeForgeBackupTooOld": {SUCCESS: (1, 0)},
    "KubeForgeCertificateNotRenewed": {f'{CERTIFICATE}{{path="apiserver.crt"}}': (10 * DAY, 0)},
    "KubeForgeCAExpiring": {f'{CERTIFICATE}{{path="ca.crt"}}': (10 * DAY, 0)},
    "KubeForgeEventLoopStalls": {f"{STALLS}_count": (0, 104)},
    "KubeForgeLogsLost": {"logs_lost_bytes_total": (7, 1)},
}


def test_each_prometheus_alert_fires_only_for_its_own_condition(tmp_path: Path) -> None:
    assert list(CAUSES) == [rule["alert"] for rule in RULES["groups"][0]["rules"]]
    tests = [
        {
            "interval": "4m",
            "input_series": [
                {"series": f"kubeforge_{name}", "values": f"{first}+{step}x{SAMPLES}"}
                for name, (first, step) in (HEALTHY | cause).items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "30h",
                    "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}],
                }
            ],
        }
        for alert, cause in CAUSES.items()
    ]
    # Backups are off by default, and a new cluster has had none yet.
    never_backed_up = [
        {"series": f"kubeforge_{name}", "values": f"0+0x{SAMPLES}"} for name in (SUCCESS, FAILURE)
    ]
    no_alerts = [{"expr": "ALERTS", "eval_time": "30h", "exp_samples": []}]
    tests.append({"interval": "4m", "input_series": never_backed_up, "promql_expr_test": no_alerts})
    (tmp_path / "rules.yml").write_text(yaml.safe_dump(RULES))
    (tmp_path / "tests.yml").write_text(
        yaml.safe_dump({"rule_files": ["rules.yml"], "evaluation_interval": "4m", "tests": tests})
    )
    subprocess.run(["promtool", "test", "rules", "tests.yml"], cwd=tmp_path, check=True)
