"""An invalid ``--admission-control-config-file`` is reported in one line."""

from pathlib import Path

import pytest

from tests.component.apiserver.running_server import Launcher
from tests.support.service_logs import only_line

_HEAD = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\n"
_WEBHOOK = (
    _HEAD + "plugins: [{name: MutatingAdmissionWebhook, configuration: {"
    "apiVersion: apiserver.config.k8s.io/v1, kind: WebhookAdmissionConfiguration, kubeConfigFile: %s}}]"
)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        pytest.param(None, "No such file", id="missing"),
        pytest.param("[", "is not valid YAML", id="yaml"),
        pytest.param("kind: Pod", "expected apiserver.config.k8s.io/v1, AdmissionConfiguration", id="kind"),
        pytest.param(_HEAD + "plugins: []\nplugins: []", 'line 4: key "plugins" already set', id="twice"),
        pytest.param(_HEAD + "plugin: []", "unknown field 'plugin' (did you mean 'plugins'?)", id="field"),
        pytest.param(
            _HEAD + "plugins: [{name: PodSecurty, configuration: {}}]",
            'admission plugin "PodSecurty" is unknown; did you mean PodSecurity?',
            id="plugin",
        ),
        pytest.param(
            _HEAD + "plugins: [{name: PodSecurity}]", "has neither path nor configuration", id="nothing"
        ),
        pytest.param(
            _HEAD + "plugins: [{name: ValidatingAdmissionWebhook, path: other.yaml}]",
            "other.yaml",
            id="path",
        ),
        pytest.param(
            _HEAD + "plugins: [{name: MutatingAdmissionWebhook, configuration: {kind: X}}]",
            "MutatingAdmissionWebhook: expected apiserver.config.k8s.io/v1, WebhookAdmissionConfiguration",
            id="webhook-kind",
        ),
        pytest.param(
            _WEBHOOK % "x",
            'kubeConfigFile: Invalid value: "x": must be an absolute file path',
            id="relative-kubeconfig",
        ),
        pytest.param(
            _WEBHOOK % "/x",
            "cannot read the kubeconfig /x: No such file or directory",
            id="no-kubeconfig",
        ),
    ],
)
def test_invalid_admission_config_file_fails_startup_with_one_line(
    launch: Launcher, tmp_path: Path, content: str | None, message: str
) -> None:
    path = tmp_path / "admission.yaml"
    if content is not None:
        path.write_text(content)
    server = launch(wait=False, admission_control_config_file=str(path))
    assert server.process.wait(60) == 1
    assert message in only_line(server.log)
