"""Turns Pulumi and cloud errors into a one-line message and a hint. No I/O."""

import re
from collections.abc import Sequence

import msgspec

from kubeforge import vault_values


class Explanation(msgspec.Struct, frozen=True):
    """A one-line error message and a hint on what to do."""

    line: str
    hint: str


_CREDENTIALS_HINT = (
    "check the credentials: environment variables, or the profile that the cloud's own tool uses"
)
#: Each entry has a pattern, a message template (empty keeps the original) and a hint. The first match wins.
_KNOWN_ERRORS: tuple[tuple[str, str, str], ...] = (
    (
        r"(the machines have \d+ vCPUs, .*?\(quota \S+ of EC2\))",
        "{0}",
        (
            "nothing was created; use fewer or smaller machines, or request a higher quota at "
            "https://console.aws.amazon.com/servicequotas/home/services/ec2/quotas"
        ),
    ),
    (
        r"(no zone of \S+ offers all of [\w., ]+)",
        "{0}",
        "choose other sizes in cloud.control_plane and cloud.pools, or another region",
    ),
    (
        r"instance type is not eligible for Free Tier",
        "the AWS account is on the Free plan, which does not allow this instance type",
        (
            "upgrade the account to a paid plan, or set `size` in cloud.control_plane and cloud.pools to "
            "m7i-flex.large or c7i-flex.large (t4g.small for aarch64)"
        ),
    ),
    (
        r"RulesPerSecurityGroupLimitExceeded",
        "a security group has reached its quota of rules",
        (
            "list fewer networks in cloud.access.ssh_from and api_from, or request a higher quota "
            "(L-0EA8095F of Amazon VPC)"
        ),
    ),
    (
        r"not authorized to perform:? iam:CreateServiceLinkedRole|ServiceLinkedRoleCreationNotPermitted",
        "",
        (
            "the account lacks a service-linked role; ask its administrator to run `aws iam "
            "create-service-linked-role --aws-service-name elasticloadbalancing.amazonaws.com` "
            "(spot.amazonaws.com for spot instances)"
        ),
    ),
    (
        r"PendingVerification",
        "AWS is still verifying the account for this region",
        "wait for the confirmation email from AWS, which can take hours, then run the command again",
    ),
    (r"api error Blocked:", "", "AWS has blocked the account; contact AWS Support"),
    (
        r"does not support creating load balancers",
        "the AWS account may not create load balancers",
        "ask AWS Support to enable them, or set cloud.api_load_balancer: haproxy",
    ),
    (
        r"IAM Role.{0,400}DeleteConflict",
        "",
        "remove the policies and instance profiles that were added to this role, then run the command again",
    ),
    (
        r"No valid credential sources found|NoCredentialProviders|failed to refresh cached credentials",
        "there are no credentials for AWS",
        "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or run: aws sso login",
    ),
    (
        r"InvalidClientTokenId|AuthFailure|SignatureDoesNotMatch|UnrecognizedClientException|ExpiredToken",
        "AWS rejects the credentials",
        _CREDENTIALS_HINT,
    ),
    (
        r"could not find default credentials|Application Default Credentials|invalid_grant|invalid_rapt",
        "there are no credentials for Google Cloud, or they have expired",
        "run: gcloud auth application-default login",
    ),
    (
        r"has not been used in project|accessNotConfigured|SERVICE_DISABLED",
        "",
        (
            "run the command again in a few minutes; if the error persists, run: gcloud services "
            "enable cloudresourcemanager.googleapis.com compute.googleapis.com iam.googleapis.com"
        ),
    ),
    (
        r"MissingSubscriptionRegistration|not registered to use namespace",
        "",
        (
            "ask the subscription's administrator to run `az provider register --wait --namespace "
            "Microsoft.Compute`, and the same for Microsoft.Network and Microsoft.ManagedIdentity"
        ),
    ),
    (
        r"RoleDefinitionDoesNotExist|PrincipalNotFound",
        "",
        ("Azure takes a while to propagate new roles and identities; run the command again in a minute"),
    ),
    (
        r"az login|AADSTS\d+|InvalidAuthenticationToken|unable to authenticate",
        "there are no credentials for Azure, or they are invalid",
        "run `az login`, or set ARM_CLIENT_ID, ARM_CLIENT_SECRET, ARM_TENANT_ID and ARM_SUBSCRIPTION_ID",
    ),
    (
        r"(the Azure vCPU quota in \S+ is too low: .*\(quota \w+\))",
        "{0}",
        (
            "use fewer machines or other sizes (`size`, cloud.bastion_size, cloud.haproxy_size), or request "
            "a higher quota under Quotas in the Azure portal; `az vm list-usage --location REGION -o table` "
            "shows the limits"
        ),
    ),
    (
        r"(a VM size is unavailable in \S+ .*(?:offered there|no zone|only in [\d, ]+))\.",
        "{0}",
        (
            "nothing was changed; choose another size, or other cloud.zones; "
            "`az vm list-skus --location REGION --zone -o table` shows what the subscription may use"
        ),
    ),
    (
        r"not accepting new customers|locationineligible|best available regions",
        "",
        (
            "this subscription cannot use the region; run `kubeforge down` if this was the first `up`, and "
            "choose another cloud.region, or ask Azure support for access"
        ),
    ),
    (
        r"smaller than the size of the corresponding disk|disk size cannot be smaller than the image size",
        "",
        "set cloud.control_plane.disk and each pool's disk to at least the image's size, or change the image",
    ),
    (
        r"SubscriptionNotFound|InvalidSubscriptionId",
        "",
        "check cloud.subscription: az account list",
    ),
    (
        r"only be created in the following availability zones",
        "",
        "set cloud.zones to some of the zones in the message",
    ),
    (
        r"NotSupportAvailabilityZones",
        "",
        "choose a region that has availability zones",
    ),
    (
        r"LocationNotAvailable|NoRegisteredProviderFound|Unknown (?:zone|region)|[Rr]egion .{0,60} not found",
        "",
        "check cloud.region and cloud.zones",
    ),
    (
        r"Quota '?(\w+)'? exceeded|exceeding approved (.{0,40}) quota",
        "the account's quota is used up ({0}{1})",
        "request a larger quota in the cloud's console, or use fewer or smaller machines",
    ),
    (
        r"SkuNotAvailable|AllocationFailed|ZONE_RESOURCE_POOL_EXHAUSTED|does not have enough resources",
        "",
        "choose another size or other zones for this pool, or set cloud.bastion_size or cloud.haproxy_size",
    ),
    (
        r"UnauthorizedOperation|AuthorizationFailed|Required '[\w.]+' permission|AccessDenied|"
        r"is not authorized to perform",
        "",
        "the credentials lack this permission; ask the account's administrator",
    ),
    (
        r"[Ii]nvalid AWS [Rr]egion:? ?(\S*)|region .{0,40}(?:not valid|not enabled)|OptInRequired",
        "",
        "check cloud.region, and that the region is enabled in the account",
    ),
    (
        r"(VcpuLimitExceeded|InstanceLimitExceeded|AddressLimitExceeded|VpcLimitExceeded|"
        r"NatGatewayLimitExceeded|LimitExceeded|QuotaExceeded|TooMany\w+|MaxSpotInstanceCountExceeded)",
        "the account's quota is used up ({0})",
        "request a larger quota in the cloud's console, or use fewer or smaller machines",
    ),
    (
        r"InsufficientInstanceCapacity|SpotMaxPriceTooLow|Unsupported: .*instance type",
        "",
        "choose another size or other zones for this pool",
    ),
    (
        r"(InvalidKeyPair\.Duplicate|EntityAlreadyExists|DuplicateLoadBalancerName|already exists)",
        "",
        "the name is in use, perhaps by a cluster of the same name: choose another name for this one",
    ),
    (
        r"InvalidInstanceType|does not exist: \[?'?(\w+\.\w+)",
        "",
        "check the sizes in cloud.control_plane and cloud.pools",
    ),
    (
        r"query returned no results",
        "there is no official Debian image in this region",
        "set cloud.image to the identifier of one",
    ),
    (
        r"DependencyViolation|has dependencies and cannot be deleted|ResourceInUse",
        "",
        (
            "something still uses it, such as the load balancers of Services; delete those, then run "
            "the command again"
        ),
    ),
    (
        r"the stack is currently locked by|Another update is currently in progress",
        "another run is using this stack",
        "wait for it, then run again",
    ),
    (
        r"(?:[Uu]nable to (?:replace|delete) resource|cannot be deleted).{0,200}protect",
        ("a control-plane machine would be deleted or recreated, and it runs etcd, so it was left unchanged"),
        "revert the setting that causes this, or create another cluster",
    ),
    (
        r"incorrect passphrase",
        "the passphrase does not match the stack's state",
        "restore the file `passphrase` in the state directory from a backup",
    ),
    (
        r"no resource plugin|could not (?:find|download|load) plugin|failed to load plugin",
        "the cloud's Pulumi plugin could not be downloaded",
        "check that api.pulumi.com and get.pulumi.com are reachable, then run the command again",
    ),
    (
        r"no such host|dial tcp|i/o timeout|connection refused|TLS handshake timeout",
        "",
        "check the network and the cloud's endpoint, then run the command again to resume",
    ),
)
_DEFAULT_HINT = "run the command again to resume"
_DECORATION_PATTERN = re.compile(
    r"^(error: | ?(?:stdout|stderr): |python inline source runtime error: |\s*\* |\d+ errors? occurred:|"
    r"sdk-v2/\S+ )+"
)
#: The Automation API's framing around the engine's output, and Python warnings.
_IGNORED_LINE_PATTERN = re.compile(
    r"^ ?(code|stdout|stderr): *(\d+|None)?$|^(?: ?stderr: )?\S+:\d+: \w*Warning: |^  (?=\S)"
)
_MAX_MESSAGE_LENGTH = 300


def explain_errors(messages: Sequence[str], output: str = "") -> Explanation:
    """Explain the engine's error messages, falling back to its raw `output`."""
    cleaned_lines = [line for line in map(_strip_decoration, messages) if line]
    for text in (*cleaned_lines, output):
        for pattern, line, hint in _KNOWN_ERRORS:
            match = re.search(pattern, text)
            if match is None:
                continue
            message = line.format(*(group or "" for group in match.groups()))
            return Explanation(message or _truncate(_line_at_offset(text, match.start())), hint)
    if cleaned_lines:
        return Explanation(_truncate(cleaned_lines[0]), _DEFAULT_HINT)
    lines = [
        stripped_line
        for line in output.splitlines()
        if not _IGNORED_LINE_PATTERN.search(line) and (stripped_line := _strip_decoration(line))
    ]
    return Explanation(
        _truncate(lines[-1]) if lines else "the Pulumi engine failed without a message", _DEFAULT_HINT
    )


def _strip_decoration(message: str) -> str:
    """One line without the engine's decoration."""
    joined_text = " ".join(line.strip() for line in message.strip().splitlines())
    return _DECORATION_PATTERN.sub("", joined_text.partition(" Traceback (most recent call last)")[0]).strip()


def _line_at_offset(text: str, offset: int) -> str:
    """Return the line of `text` that contains the offset `offset`."""
    line_start = text.rfind("\n", 0, offset) + 1
    line_end = text.find("\n", offset)
    return _strip_decoration(text[line_start : line_end if line_end >= 0 else len(text)])


def _truncate(text: str) -> str:
    text = vault_values.hide(text)
    return text if len(text) <= _MAX_MESSAGE_LENGTH else f"{text[:_MAX_MESSAGE_LENGTH]}…"
