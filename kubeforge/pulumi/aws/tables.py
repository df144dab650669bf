"""Tags, names and user data for `AwsCluster`. No I/O."""

import itertools
from collections.abc import Mapping


def cluster_tag(name: str) -> str:
    return f"kubernetes.io/cluster/{name}"


def balancer_name(name: str) -> str:
    """Return the name of the API's load balancer and target group. AWS forbids the prefix `internal-`."""
    return f"api-{name}" if f"{name}-".startswith("internal-") else f"{name}-api"


_SSM_AGENT_SCRIPT = """\
#cloud-config
runcmd:
  - [python3, -c, "import urllib.request as web; web.urlretrieve('{url}', '/run/amazon-ssm-agent.deb')"]
  - [dpkg, --install, /run/amazon-ssm-agent.deb]
  - [systemctl, enable, --now, amazon-ssm-agent]
"""


def agent_user_data(region: str, architecture: str) -> str:
    """Return user data that installs the SSM Agent, which Debian's images lack.

    Source: docs.aws.amazon.com/systems-manager "Manually installing SSM Agent on Debian Server instances".
    """
    domain = "amazonaws.com.cn" if region.startswith("cn-") else "amazonaws.com"
    base_url = f"https://s3.{region}.{domain}/amazon-ssm-{region}/latest/debian_{architecture}"
    return _SSM_AGENT_SCRIPT.format(url=f"{base_url}/amazon-ssm-agent.deb")


def assign_rule_names(prefixes: Mapping[str, str], previous: Mapping[str, str]) -> dict[str, str]:
    """Name each rule by its prefix and a number. A rule that has a `previous` name keeps it.

    Numbering by position would turn one rule into the next when a source is removed, and AWS rejects the
    duplicate.
    """
    names, used_names = {}, set(previous.values())
    for key, prefix in prefixes.items():
        candidates = (f"{prefix}-{number}" for number in itertools.count())
        names[key] = previous.get(key) or next(name for name in candidates if name not in used_names)
        used_names.add(names[key])
    return names
