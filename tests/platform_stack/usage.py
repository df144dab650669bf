"""Measures what the services use, and decides whether it keeps growing."""

import shlex
import statistics
from collections.abc import Sequence

from tests.e2e import machines
from tests.e2e.cluster import Cluster

#: The machine or address, the service, and what is measured.
type Series = tuple[str, str, str]
#: Growth up to the larger of this amount and this share is noise.
_TOLERANCES = {"memory KiB": (4096, 0.05), "files": (5, 0.05), "threads": (2, 0.05), "tasks": (10, 0.05)}
#: containerd's unit also holds the shims, and the processes of logins are not a service.
_SCRIPT = r"""
for unit in $(systemctl list-units --type=service --state=running --plain --no-legend | cut -d ' ' -f 1); do
  case $unit in systemd-*|ssh.*|dbus.*|user@*|*getty*) continue;; esac
  pid=$(systemctl show --value --property MainPID $unit)
  memory=$(awk '/^(RssAnon|VmSwap):/ {sum += $2} END {print sum}' /proc/$pid/status) || continue
  echo ${unit%.service} $pid $memory $(ls /proc/$pid/fd | wc -l) $(ls /proc/$pid/task | wc -l)
done
"""
_SCRAPE = r"""
import re, ssl, sys, urllib.request
for url in sys.argv[2:]:
    request = urllib.request.Request(url, headers={"Authorization": "Bearer " + sys.argv[1]})
    response = urllib.request.urlopen(request, timeout=30, context=ssl._create_unverified_context())
    text = response.read().decode()
    print(*re.findall(r"(?m)^kubeforge_event_loop_tasks\S* (\S+)", text)[:1])
"""


def of_units(servers: machines.Servers) -> dict[Series, float]:
    """The PID, memory, open files and threads of each unit's main process."""
    return {
        (machine, unit, what): float(value)
        for machine in servers.addresses
        for unit, *values in map(str.split, servers.shell(machine, _SCRIPT).splitlines())
        for what, value in zip(("PID", "memory KiB", "files", "threads"), values, strict=True)
    }


def allow_scraping(cluster: Cluster) -> None:
    cluster.kubectl("-n", "kube-system", "create", "serviceaccount", "soak")
    binding = ("--clusterrole=system:monitoring", "--serviceaccount=kube-system:soak")
    cluster.kubectl("create", "clusterrolebinding", "soak", *binding)


def of_event_loops(cluster: Cluster, servers: machines.Servers) -> dict[Series, float]:
    """The number of each service's tasks, from the endpoints that Prometheus would scrape."""
    endpoints = [(address, "kubelet", 10250) for address in cluster.addresses.values()]
    endpoints.append((cluster.addresses["cp1"], "kube-apiserver", 6443))
    for item in cluster.get("endpoints", "-l", "kubeforge.io/metrics", namespace="kube-system")["items"]:
        job, (subset,) = item["metadata"]["labels"]["app.kubernetes.io/name"], item["subsets"]
        endpoints += [(address["ip"], job, subset["ports"][0]["port"]) for address in subset["addresses"]]
    token = cluster.kubectl("-n", "kube-system", "create", "token", "soak").strip()
    urls = [f"https://{address}:{port}/metrics?component={job}" for address, job, port in endpoints]
    output = servers.shell("cp1", shlex.join(["python3", "-c", _SCRAPE, token, *urls]))
    return {
        (address, job, "tasks"): float(value)
        for (address, job, _), value in zip(endpoints, output.splitlines(), strict=True)
        if value  # etcd has no event loop.
    }


def medians(samples: Sequence[float]) -> list[float]:
    """The median of each third. A leak raises that, but a burst or a client's restart does not move it."""
    size = len(samples)
    return [statistics.median(samples[size * part // 3 : size * (part + 1) // 3]) for part in range(3)]


def keeps_growing(what: str, samples: Sequence[float]) -> bool:
    """A PID must not change at all, because a restart would hide a leak."""
    if what == "PID":
        return len(set(samples)) > 1
    first, second, third = medians(samples)
    amount, share = _TOLERANCES[what]
    # A cache that has filled up by the second third is no leak.
    return min(second - first, third - second) > max(amount, share * first) / 2
