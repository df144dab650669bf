"""Warnings about overlapping file paths in a volume match upstream's."""

from control_plane.apiserver.registry.warnings import pods


def volume_warnings(**source):
    return pods.pod_warnings(
        {"metadata": {"name": "p"}, "spec": {"volumes": [{"name": "v", **source}]}}, None
    )


def key_to_path_items(*paths):
    return [{"key": "k", "path": path} for path in paths]


def test_equal_or_nested_volume_paths_overlap_but_shared_prefixes_do_not():
    assert volume_warnings(
        configMap={"name": "c", "items": key_to_path_items("a/b", "a-b", "ab", "a/", "a", "a/c")}
    ) == [
        f'volume "v" (ConfigMap "c"): overlapping paths: "{later}" with "{earlier}"'
        for later, earlier in [("a", "a/b"), ("a", "a/b"), ("a", "a"), ("a/c", "a"), ("a/c", "a")]
    ]


def test_overlapping_path_warning_names_volume_type():
    assert volume_warnings(secret={"secretName": "s", "items": key_to_path_items("a", "a")}) == [
        'volume "v" (Secret "s"): overlapping paths: "a" with "a"'
    ]
    assert volume_warnings(downwardAPI={"items": key_to_path_items("a", "a/b")}) == [
        'volume "v" (DownwardAPI): overlapping paths: "a/b" with "a"'
    ]


def test_overlapping_path_warning_names_projected_sources():
    sources = [
        {"serviceAccountToken": {"path": "token"}},
        {},
        {"secret": {"name": "s", "items": key_to_path_items("token", "ca")}},
        {"clusterTrustBundle": {"signerName": "a.b/c", "path": "ca/pem"}},
        {"podCertificate": {"keyPath": "key", "certificateChainPath": "key"}},
    ]
    overlapping = 'volume "v" (Projected): overlapping paths: '
    assert volume_warnings(projected={"sources": sources}) == [
        'volume "v" (Projected) has no sources provided',
        overlapping + '"token" (Secret "s") with "token" (ServiceAccountToken)',
        overlapping + '"ca/pem" (ClusterTrustBundle "a.b/c") with "ca" (Secret "s")',
        overlapping + '"key" (PodCertificate key) with "key" (PodCertificate chain)',
    ]


def test_overlapping_path_warnings_are_capped():
    assert len(volume_warnings(configMap={"name": "c", "items": key_to_path_items(*["a"] * 5000)})) == 100
