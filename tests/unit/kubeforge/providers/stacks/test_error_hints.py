"""Engine and cloud errors become one line with a remedy. The test messages are real ones."""

from pathlib import Path

import pytest

from kubeforge.providers.stacks import error_hints
from kubeforge.pulumi import credentials
from kubeforge.pulumi.aws import stack as aws
from kubeforge.pulumi.gcp import stack as gcp


@pytest.mark.parametrize(
    ("message", "line", "hint"),
    [
        pytest.param(
            "error: 1 error occurred:\n\t* No valid credential sources found. Please see https://...",
            "there are no credentials for AWS",
            "AWS_PROFILE",
            id="aws-credentials",
        ),
        pytest.param(
            "operation error STS: GetCallerIdentity, https response error StatusCode: 403, api error "
            "InvalidClientTokenId: The security token included in the request is invalid.",
            "AWS rejects the credentials",
            "check the credentials",
            id="aws-refused",
        ),
        pytest.param(
            "creating EC2 Instance: operation error EC2: RunInstances, api error VcpuLimitExceeded: You have",
            "the account's quota is used up (VcpuLimitExceeded)",
            "larger quota",
            id="aws-quota",
        ),
        pytest.param(
            "error: invalid AWS Region: eu-moon-1",
            "invalid AWS Region: eu-moon-1",
            "cloud.region",
            id="aws-region",
        ),
        pytest.param(
            "Value (us-west-1a) for parameter availabilityZone is invalid. Subnets can currently only be "
            "created in the following availability zones: us-west-1b, us-west-1c.",
            "Value (us-west-1a) for parameter availabilityZone is invalid. Subnets can currently only be "
            "created in the following availability zones: us-west-1b, us-west-1c.",
            "set cloud.zones",
            id="aws-zone",
        ),
        pytest.param(
            "error: 1 error occurred:\n\t* creating KeyPair: InvalidKeyPair.Duplicate: The keypair exists",
            "creating KeyPair: InvalidKeyPair.Duplicate: The keypair exists",
            "choose another name",
            id="aws-name",
        ),
        pytest.param(
            "deleting EC2 VPC: DependencyViolation: The vpc 'vpc-1' has dependencies and cannot be deleted.",
            "deleting EC2 VPC: DependencyViolation: The vpc 'vpc-1' has dependencies and cannot be deleted.",
            "load balancers of Services",
            id="aws-in-use",
        ),
        pytest.param(
            "google: could not find default credentials. See https://cloud.google.com/docs/authentication",
            "there are no credentials for Google Cloud, or they have expired",
            "gcloud auth application-default login",
            id="gcp-credentials",
        ),
        pytest.param(
            "googleapi: Error 403: Compute Engine API has not been used in project 12 before",
            "googleapi: Error 403: Compute Engine API has not been used in project 12 before",
            "gcloud services enable",
            id="gcp-api",
        ),
        pytest.param(
            "Error waiting for instance: Quota 'CPUS' exceeded. Limit: 8.0 in region europe-west3.",
            "the account's quota is used up (CPUS)",
            "larger quota",
            id="gcp-quota",
        ),
        pytest.param(
            "python inline source runtime error: ZonalAllocationFailed: Allocation failed.",
            "ZonalAllocationFailed: Allocation failed.",
            "another size or other zones",
            id="azure-capacity",
        ),
        pytest.param(
            "python inline source runtime error: tag Team=X: lower-case Traceback (most recent call last): x",
            "tag Team=X: lower-case",
            "run the command again",
            id="program",
        ),
        pytest.param("something new", "something new", "run the command again", id="unknown"),
    ],
)
def test_cloud_error_becomes_one_line_with_hint(message: str, line: str, hint: str) -> None:
    explanation = error_hints.explain_errors([message])
    assert explanation.line == line
    assert hint in explanation.hint


def test_cloud_vm_is_detected_by_sys_vendor(tmp_path: Path) -> None:
    (tmp_path / "sys_vendor").write_text("Amazon EC2\n")
    assert credentials.runs_on("Amazon EC2", tmp_path)
    assert not credentials.runs_on("Google", tmp_path)
    assert not credentials.runs_on("Google", tmp_path / "nowhere")


def test_first_known_error_wins_and_raw_output_is_fallback() -> None:
    assert "quota" in error_hints.explain_errors(["update failed", "VcpuLimitExceeded: no"]).line
    output = "code: 255\nerror: the stack is currently locked by 1 lock(s)"
    assert error_hints.explain_errors([], output).line == "another run is using this stack"
    assert error_hints.explain_errors([], "").line == "the Pulumi engine failed without a message"
    assert len(error_hints.explain_errors(["x" * 5000]).line) < 400


@pytest.mark.parametrize(
    ("output", "line"),
    [
        ("\n code: 255\n stdout: \n stderr: ", "the Pulumi engine failed without a message"),
        ("\n code: 255\n stdout: error: no such flag\n stderr: ", "no such flag"),
        (
            "\n code: 1\n stdout: \n stderr: error: it is broken\n/usr/lib/x.py:12: DeprecationWarning: old\n"
            "  import old",
            "it is broken",
        ),
        ("\n code: 1\n stdout: \n stderr: /x.py:1: UserWarning: no\n  import x", "the Pulumi engine failed"),
    ],
)
def test_pulumi_output_labels_and_warnings_are_not_used_as_message(output: str, line: str) -> None:
    assert error_hints.explain_errors([], output).line.startswith(line)


def test_cloud_credentials_are_found_or_reported_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "runs_on", lambda vendor: False)
    home = {"HOME": str(tmp_path)}
    for recipe, variable, message in (
        (aws, "AWS_ACCESS_KEY_ID", "no credentials for AWS: profile default"),
        (gcp, "GOOGLE_OAUTH_ACCESS_TOKEN", "no credentials for Google Cloud"),
    ):
        recipe.check_credentials({**home, variable: "x"})
        with pytest.raises(credentials.MissingCredentials, match=message):
            recipe.check_credentials(home)
    with pytest.raises(credentials.MissingCredentials, match="names /nowhere, which does not exist"):
        gcp.check_credentials({**home, "GOOGLE_APPLICATION_CREDENTIALS": "/nowhere"})
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws" / "config").write_text("[profile work]\nregion = eu-central-1\n")
    aws.check_credentials({**home, "AWS_PROFILE": "work"})
