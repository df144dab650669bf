"""Which command-line flags are accepted, and which are rejected by name."""

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.controller_manager import controllers, options


def parse_selection(*arguments: str) -> tuple[str, ...]:
    return options.selected_controllers(options.FLAG_SET.parse(arguments))


def enabled_controllers(*arguments: str) -> set[str]:
    selected = parse_selection(*arguments)
    return {name for name in controllers.CONTROLLERS if controllers.is_enabled(name, selected)}


def test_controllers_star_enables_all_but_off_by_default() -> None:
    assert enabled_controllers() == set(controllers.CONTROLLERS) - controllers.OFF_BY_DEFAULT


def test_kubeadm_controller_selection_with_legacy_names_is_supported() -> None:
    missing = set(controllers.CONTROLLERS) - enabled_controllers(
        "--controllers=*,bootstrapsigner,tokencleaner"
    )
    assert missing == {"selinux-warning-controller"}


def test_controllers_flag_enables_and_disables_single_controllers() -> None:
    assert enabled_controllers("--controllers=job") == {"job-controller"}
    assert "job-controller" not in enabled_controllers("--controllers=*,-job")


def test_unsupported_controller_can_be_disabled_but_not_enabled() -> None:
    assert enabled_controllers("--controllers=*,-node-route-controller") == enabled_controllers()
    with pytest.raises(UsageError, match="node-route-controller"):
        parse_selection("--controllers=node-route-controller")


@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param(["--controllers=frobnicator"], id="unknown-controller"),
        pytest.param(["--leader-elect-resource-lock=endpoints"], id="other-lock"),
        pytest.param(["--feature-gates=Some=thing"], id="gate-neither-on-nor-off"),
        pytest.param(["--cloud-provider=aws"], id="cloud-in-the-tree"),
        pytest.param(["--cluster-signing-kubelet-serving-cert-file=/f"], id="certificate-without-key"),
        pytest.param(["--concurrent-job-syncs=0"], id="no-workers"),
        pytest.param(["--enable-garbage-collector=false"], id="no-garbage-collector"),
        pytest.param(["--enable-leader-migration"], id="migration"),
        pytest.param(["--node-monitor-period=soon"], id="no-duration"),
        pytest.param(["--leader-elect-lease-duration=10s"], id="lease-that-ends-before-its-leader-stops"),
    ],
)
def test_unsupported_flag_values_are_rejected(arguments: list[str]) -> None:
    with pytest.raises(UsageError, match=r"^\S"):
        options.options_from_flags(options.FLAG_SET.parse(arguments))


def test_every_controller_alias_resolves_to_known_controller() -> None:
    known_names = {*controllers.CONTROLLERS, *controllers.UNSUPPORTED_CONTROLLERS}
    assert set(controllers.ALIASES.values()) <= known_names
    assert not set(controllers.CONTROLLERS) & controllers.UNSUPPORTED_CONTROLLERS


def test_controller_without_required_file_names_missing_flag() -> None:
    defaults = options.options_from_flags(options.FLAG_SET.parse([]))
    for name in ("node-ipam-controller", "root-ca-certificate-publisher-controller"):
        assert controllers.cannot_start_reason(name, defaults).startswith("--")
    assert controllers.cannot_start_reason("job-controller", defaults) == ""


def test_flags_set_worker_counts_slice_size_and_signers() -> None:
    arguments = ["--concurrent-deployment-syncs=20", "--max-endpoints-per-slice=7"]
    signer = "--cluster-signing-kubelet-serving"
    parsed = options.options_from_flags(
        options.FLAG_SET.parse([*arguments, f"{signer}-cert-file=c", f"{signer}-key-file=k"])
    )
    assert parsed.concurrent == {"concurrent-deployment-syncs": 20}
    assert parsed.max_endpoints_per_slice == 7
    assert parsed.signers == {"kubernetes.io/kubelet-serving": ("c", "k")}


def test_ineffective_flag_with_non_default_value_is_reported() -> None:
    arguments = ["--concurrent-resource-quota-syncs=20", "--profiling=false", "--cloud-provider=external"]
    values = options.FLAG_SET.parse([*arguments, "--node-cidr-mask-size-ipv4=25"])
    reason = "quotas are counted by the API server"
    assert values.warnings == (f"--concurrent-resource-quota-syncs has no effect: {reason}",)
    assert options.options_from_flags(values).node_cidr_mask_size == 25
