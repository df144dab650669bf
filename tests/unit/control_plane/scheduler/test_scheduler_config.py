"""KubeSchedulerConfiguration and flags."""

import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.scheduler.config import FLAG_SET, Settings, render_config, settings_from_flags
from control_plane.scheduler.plugin_arguments import Arguments
from control_plane.scheduler.plugins import SCORES

HEAD = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n"


def load(directory: Path, text: str, *flags: str) -> Settings:
    path = directory / "config.yaml"
    path.write_text(HEAD + text)
    return settings_from_flags(FLAG_SET.parse([f"--config={path}", "--kubeconfig=/k", *flags]))


def test_kubeadm_scheduler_flags_are_parsed() -> None:
    settings = settings_from_flags(
        FLAG_SET.parse(
            [
                "--authentication-kubeconfig=/s",
                "--authorization-kubeconfig=/s",
                "--bind-address=127.0.0.1",
                "--kubeconfig=/s",
                "--leader-elect=true",
                "--profiling=false",
            ]
        )
    )
    assert settings.leader_elect and settings.kubeconfig == "/s"
    assert (settings.lease_duration, settings.renew_deadline, settings.retry_period) == (15, 10, 2)


def test_profiles_disable_plugins_and_set_weights(tmp_path: Path) -> None:
    text = """
profiles:
- schedulerName: default-scheduler
- schedulerName: packed
  plugins:
    score:
      disabled: [{name: "*"}]
      enabled: [{name: ImageLocality, weight: 7}]
    filter:
      disabled: [{name: NodePorts}]
"""
    settings = load(tmp_path, text)
    packed = settings.profiles["packed"]
    assert packed.scores == {"ImageLocality": 7}
    assert "NodePorts" not in packed.filters and "NodeName" in packed.filters
    assert settings.profiles["default-scheduler"].scores == SCORES


def test_enabled_plugin_weight_defaults_to_1(tmp_path: Path) -> None:
    text = "profiles: [{plugins: {multiPoint: {enabled: [{name: NodeAffinity}, {name: TaintToleration}]}, "
    text += "score: {enabled: [{name: TaintToleration, weight: 5}]}}}]"
    scores = load(tmp_path, text).profiles["default-scheduler"].scores
    assert scores == {**SCORES, "NodeAffinity": 1, "TaintToleration": 5}


def test_plugins_of_other_releases_and_features_can_be_disabled(tmp_path: Path) -> None:
    names = ("EBSLimits", "PodGroupPodsCount", "DeferredPodScheduling")
    disabled = ", ".join(f"{{name: {name}}}" for name in names)
    text = f"profiles: [{{plugins: {{multiPoint: {{disabled: [{disabled}]}}, podGroupPostFilter: {{}}}}}}]"
    assert load(tmp_path, text).profiles["default-scheduler"].scores == SCORES
    gangs = "profiles: [{plugins: {multiPoint: {enabled: [{name: GangScheduling}]}}}]"
    assert load(tmp_path, gangs, "--feature-gates=GenericWorkload=true").gangs
    with pytest.raises(UsageError, match="GangScheduling needs --feature-gates=GenericWorkload=true"):
        load(tmp_path, gangs)


def test_write_config_to_honors_the_generic_workload_gate(tmp_path: Path) -> None:
    path = tmp_path / "config.yaml"
    values = FLAG_SET.parse([f"--config={path}", "--feature-gates=GenericWorkload=true"])
    path.write_text(HEAD + "profiles: [{plugins: {multiPoint: {enabled: [{name: GangScheduling}]}}}]")
    assert "GangScheduling" in render_config(values)
    path.write_text(HEAD + "profiles: [{plugins: {multiPoint: {disabled: [{name: GangScheduling}]}}}]")
    with pytest.raises(UsageError, match="GangScheduling is always enabled"):
        render_config(values)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        pytest.param("profiles: [{plugins: {score: {enabled: [{name: Magic}]}}}]", "'Magic'", id="plug-in"),
        pytest.param("profiles: [{}, {}]", "each profile needs a schedulerName", id="unnamed"),
        pytest.param("extenders: [{urlPrefix: 'http://e', heavy: 1}]", "heavy", id="extender-key"),
        pytest.param(
            "extenders: [{urlPrefix: 'http://e', prioritizeVerb: p}]", "positive weight", id="weight"
        ),
        pytest.param(
            "extenders: [{urlPrefix: 'http://e', bindVerb: b}, {urlPrefix: 'http://f', bindVerb: b}]",
            "only one extender can implement bind",
            id="two-binders",
        ),
        pytest.param(
            "extenders: [{urlPrefix: 'http://e', managedResources: [{name: cpu}]}]",
            "invalid extended resource name",
            id="managed-cpu",
        ),
        pytest.param(
            "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: Some}}}]}]",
            "NodeResourcesFit: Invalid enum value 'Some'",
            id="strategy",
        ),
        pytest.param(
            "profiles: [{pluginConfig: [{name: InterPodAffinity, args: {hardPodAffinityWeight: 101}}]}]",
            "not in valid range",
            id="weight-above-100",
        ),
        pytest.param(
            "profiles: [{pluginConfig: [{name: NodeName, args: {}}]}]", "takes no arguments", id="none-taken"
        ),
        pytest.param("leaderElection: {resourceLock: endpoints}", "'leases'", id="lock"),
        pytest.param("leaderElection: {leaseDuration: long}", "leaderElection", id="duration"),
        pytest.param("leaderElection: {leaseDuration: 10s}", "greater than renewDeadline", id="short-lease"),
        pytest.param("leaderElection: {retryPeriod: 0s}", "retryPeriod: must be greater than", id="no-pause"),
        pytest.param("parallelism: 0", "parallelism: should be .* greater than zero", id="parallelism"),
        pytest.param("percentageOfNodesToScore: 101", "not in valid range", id="percentage"),
        pytest.param("profiles: [{percentageOfNodesToScore: -1}]", "not in valid range", id="of-profile"),
        pytest.param("podInitialBackoffSeconds: 0", "podInitialBackoffSeconds: must be", id="no-backoff"),
        pytest.param("podMaxBackoffSeconds: 0", "greater than or equal to podInitial", id="max-backoff"),
        pytest.param("clientConnection: {burst: -1}", "burst: must be non-negative", id="burst"),
        pytest.param("profiles: [{schedulerName: a}, {}]", "needs a schedulerName", id="nameless"),
        pytest.param(
            "profiles: [{schedulerName: a}, {schedulerName: a}]", "duplicate schedulerName a", id="same-name"
        ),
        pytest.param("profiles: [{schedulerName: ''}]", "needs a schedulerName", id="empty-name"),
        pytest.param(
            "profiles: [{plugins: {multiPoint: {enabled: [{name: NodeName}, {name: NodeName}]}}}]",
            "multiPoint: NodeName is enabled twice",
            id="enabled-twice",
        ),
    ],
)
def test_unsupported_scheduler_config_is_rejected_by_field_name(
    tmp_path: Path, text: str, complaint: str
) -> None:
    with pytest.raises(UsageError, match=complaint):
        load(tmp_path, text)


def test_plugin_config_args_reach_their_plugins(tmp_path: Path) -> None:
    text = """
profiles:
- pluginConfig:
  - name: NodeResourcesFit
    args:
      apiVersion: kubescheduler.config.k8s.io/v1
      kind: NodeResourcesFitArgs
      scoringStrategy: {type: MostAllocated, resources: [{name: cpu, weight: 2}]}
  - {name: VolumeBinding, args: {bindTimeoutSeconds: 5}}
  plugins:
    postFilter: {disabled: [{name: DefaultPreemption}]}
    preScore: {disabled: [{name: ImageLocality}]}
extenders:
- urlPrefix: https://extender.local/
  filterVerb: filter
  enableHTTPS: true
  tlsConfig: {serverName: other, caData: Y2E=}
  httpTimeout: 100ms
  managedResources: [{name: example.com/a, ignoredByScheduler: true}, {name: example.com/b}]
"""
    settings = load(tmp_path, text)
    profile = settings.profiles["default-scheduler"]
    fit_args = profile.arguments.node_resources_fit
    assert fit_args.scoring_strategy.type == "MostAllocated" and fit_args.ignored_resources == (
        "example.com/a",
    )
    assert profile.arguments.volume_binding.bind_timeout_seconds == 5
    assert not profile.preempts
    (line,) = settings.warnings
    assert line.startswith("plugins.preScore has no effect")
    client = settings.extenders[0].client_config()
    assert (client.ca, client.server_name, client.insecure) == (b"ca", "other", False)


def test_ineffective_scheduler_settings_give_startup_warnings(tmp_path: Path) -> None:
    text = """
parallelism: 8
percentageOfNodesToScore: 30
clientConnection: {qps: 500, burst: 1000, contentType: application/vnd.kubernetes.protobuf}
"""
    ignored = [line.partition(" has no effect")[0] for line in load(tmp_path, text).warnings]
    connection = ["clientConnection.qps", "clientConnection.burst", "clientConnection.contentType"]
    assert ignored == [*connection, "parallelism", "percentageOfNodesToScore"]
    assert load(tmp_path, "parallelism: 16\npercentageOfNodesToScore: 0\n").warnings == ()


def test_upstream_scheduler_flags_are_applied() -> None:
    flags = [
        "--leader-elect-lease-duration=20s",
        "--leader-elect-resource-name=mine",
        "--leader-elect-resource-namespace=here",
        "--pod-max-in-unschedulable-pods-duration=1m",
        "--profiling",
    ]
    settings = settings_from_flags(FLAG_SET.parse(["--kubeconfig=/k", *flags]))
    assert (settings.lease_name, settings.lease_namespace) == ("mine", "here")
    assert (settings.lease_duration, settings.max_unschedulable, settings.profiling) == (20, 60, True)


@pytest.mark.parametrize(
    ("flag", "complaint"),
    [
        ("--tls-curve-preferences=X25519", "OpenSSL's default curves are used"),
        ("--tls-cipher-suites=TLS_RSA_WITH_RC4_128_SHA", "doesn't exist"),
        ("--tls-min-version=VersionTLS10", "1.2 or 1.3"),
        ("--tls-cert-file=/f", "must be specified together"),
        ("--emulated-version=1.30", "not supported"),
        ("--feature-gates=CompositePodGroup=true", "does not have the feature"),
        ("--feature-gates=Some=thing", "neither true nor false"),
        ("--leader-elect-resource-lock=endpoints", "other lock types are not supported"),
        ("--leader-elect-lease-duration=10s", "must be greater than renewDeadline"),
    ],
)
def test_flags_unsafe_to_ignore_are_rejected(flag: str, complaint: str) -> None:
    with pytest.raises(UsageError, match=complaint):
        settings_from_flags(FLAG_SET.parse(["--kubeconfig=/k", flag]))


def test_write_config_to_output_round_trips(tmp_path: Path) -> None:
    text = """
profiles:
- schedulerName: packed
  pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}]
extenders: [{urlPrefix: "https://e", tlsConfig: {caData: Y2E=}}]
"""
    path = tmp_path / "config.yaml"
    path.write_text(HEAD + text)
    values = FLAG_SET.parse([f"--config={path}", "--kubeconfig=/k"])
    before = settings_from_flags(values)
    path.write_text(render_config(values))
    assert settings_from_flags(values) == before


def test_loading_scheduler_config_imports_no_numpy_or_cryptography() -> None:
    heavy = "{'numpy', 'cryptography'} & set(sys.modules)"
    code = f"import sys, control_plane.scheduler.__main__; sys.exit(bool({heavy}))"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_every_upstream_scheduler_config_field_is_accepted(tmp_path: Path) -> None:
    points = (
        "preEnqueue queueSort preFilter filter postFilter preScore score reserve permit preBind bind "
        "postBind multiPoint placementGenerate placementScore podGroupPostFilter"
    )
    sets = ", ".join(f"{point}: {{enabled: [], disabled: []}}" for point in points.split())
    text = """
parallelism: 16
leaderElection: {leaderElect: true, leaseDuration: 15s, renewDeadline: 10s, retryPeriod: 2s,
  resourceLock: leases, resourceName: kube-scheduler, resourceNamespace: kube-system}
clientConnection: {kubeconfig: /k, acceptContentTypes: "", contentType: "", qps: 50, burst: 100}
enableProfiling: true
enableContentionProfiling: false
percentageOfNodesToScore: 0
podInitialBackoffSeconds: 2
podMaxBackoffSeconds: 3
delayCacheUntilActive: true
extenders:
- {urlPrefix: "https://e", filterVerb: f, preemptVerb: p, prioritizeVerb: s, weight: 1, bindVerb: b,
   enableHTTPS: true, httpTimeout: 1s, nodeCacheCapable: true, ignorable: true,
   managedResources: [{name: e.com/a, ignoredByScheduler: true}],
   tlsConfig: {insecure: true, serverName: e, certFile: "", keyFile: "", caFile: "",
     certData: "", keyData: "", caData: ""}}
profiles:
- schedulerName: one
  percentageOfNodesToScore: 0
  plugins: {SETS}
  pluginConfig:
  - {name: DefaultPreemption, args: {minCandidateNodesPercentage: 1, minCandidateNodesAbsolute: 1}}
  - {name: DynamicResources, args: {filterTimeout: 1s, bindingTimeout: 1s}}
  - {name: InterPodAffinity, args: {hardPodAffinityWeight: 1, ignorePreferredTermsOfExistingPods: true}}
  - name: NodeAffinity
    args:
      addedAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
          {matchExpressions: [{key: a, operator: Exists}], matchFields: [
            {key: metadata.name, operator: In, values: [n1]}]}]}
        preferredDuringSchedulingIgnoredDuringExecution: [
          {weight: 1, preference: {matchExpressions: [{key: a, operator: In, values: [b]}]}}]
  - {name: NodeResourcesBalancedAllocation, args: {resources: [{name: cpu, weight: 1}]}}
  - name: NodeResourcesFit
    args:
      ignoredResources: [e.com/b]
      ignoredResourceGroups: [e.org]
      scoringStrategy: {type: RequestedToCapacityRatio, resources: [{name: cpu, weight: 1}],
        requestedToCapacityRatio: {shape: [{utilization: 0, score: 0}, {utilization: 100, score: 10}]}}
  - name: PodTopologySpread
    args:
      defaultingType: List
      defaultConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway, minDomains: 1,
        nodeAffinityPolicy: Honor, nodeTaintsPolicy: Ignore, matchLabelKeys: [a]}]
  - {name: VolumeBinding, args: {bindTimeoutSeconds: 1, shape: [{utilization: 0, score: 0}]}}
"""
    loaded = load(tmp_path, text.replace("SETS", sets))
    assert loaded.warnings == ()
    assert (loaded.first_backoff, loaded.max_backoff, loaded.profiling) == (2, 3, True)
    arguments, defaults = loaded.profiles["one"].arguments, Arguments()
    changed = [
        field
        for field in Arguments.__struct_fields__
        if getattr(arguments, field) != getattr(defaults, field)
    ]
    assert changed == list(Arguments.__struct_fields__)


@pytest.mark.parametrize(
    "text",
    [
        "profiles: null\nextenders: null\nclientConnection: null\nparallelism: null",
        "leaderElection: {leaderElect: null}",
        "profiles: [{plugins: {score: {enabled: null}, filter: null}, pluginConfig: null}]",
        "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: null}]}]",
        "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {kind: null, scoringStrategy: null}}]}]",
    ],
)
def test_null_field_gets_its_default(tmp_path: Path, text: str) -> None:
    assert load(tmp_path, text) == load(tmp_path, "")


def test_unknown_field_is_rejected_even_if_it_is_null(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="did you mean 'profiles'"):
        load(tmp_path, "profile: null")
