"""Builds the components that pull images from the kubelet's settings."""

from control_plane.lib.clock import Clock
from control_plane.node.kubelet.cri import client as cri_client
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime import (
    credential_providers,
    credential_verification,
    image_pulls,
    pull_records,
)


def build_image_pull_managers(
    options: Options,
    runtime: cri_client.RuntimeClient,
    clock: Clock,
    accounts: credential_providers.Accounts | None,
    runtime_name: str = "",
) -> tuple[image_pulls.ImageManager, pull_records.PullRecords]:
    config = options.config
    verifier = credential_verification.build_verifier(
        config.image_pull_credentials_verification_policy, config.preloaded_images_verification_allowlist
    )
    records = pull_records.PullRecords(options.root_dir, clock, verifier)
    keyring = credential_providers.build_keyring(
        options.root_dir, options.credential_providers, options.credential_provider_dir, clock, accounts
    )
    manager = image_pulls.ImageManager(
        runtime,
        clock,
        keyring,
        records,
        serialize=config.serialize_image_pulls,
        max_parallel=config.max_parallel_image_pulls,
        runtime_cancels_pulls=runtime_name == "containerd",
    )
    return manager, records
