"""Turns the flags of the control plane and etcd into settings. No I/O.

Each flag is either listed here as one that the roles set, consumed by a setting, carried over in
`component_flags`, or reported.
"""

import ipaddress
import posixpath
import re
from collections.abc import Mapping, Sequence
from typing import Any

from control_plane.component_base import ciphers
from control_plane.component_base.flags import UsageError
from kubeforge.adoption import keys, machines
from kubeforge.adoption.findings import Findings
from kubeforge.config import component_flags, families, scheduler, software
from kubeforge.preflight import symlinks
from kubeforge.state import local as states

API, CONTROLLERS, SCHEDULER = "kube-apiserver", "kube-controller-manager", "kube-scheduler"
_AUDIT_LOG = "/var/log/kube-apiserver/audit.log"
_CA = "/etc/kubernetes/pki/ca.crt"
_FRONT_PROXY = "front-proxy-client"
_KUBECONFIGS = "kubeconfig authentication-kubeconfig authorization-kubeconfig"
_FLAGS_SET_BY_ROLES = {
    API: (
        "advertise-address client-ca-file etcd-cafile etcd-certfile etcd-keyfile etcd-servers "
        "kubelet-client-certificate kubelet-client-key proxy-client-cert-file proxy-client-key-file "
        "requestheader-client-ca-file service-account-key-file service-account-signing-key-file "
        "tls-cert-file tls-private-key-file"
    ),
    CONTROLLERS: (
        f"{_KUBECONFIGS} client-ca-file cluster-signing-cert-file cluster-signing-key-file "
        "requestheader-client-ca-file root-ca-file service-account-private-key-file service-cluster-ip-range"
    ),
    SCHEDULER: _KUBECONFIGS,
    "etcd": (
        "name data-dir advertise-client-urls initial-advertise-peer-urls initial-cluster "
        "initial-cluster-state "
        "initial-cluster-token listen-client-urls listen-peer-urls cert-file key-file trusted-ca-file "
        "peer-cert-file peer-key-file peer-trusted-ca-file experimental-initial-corrupt-check "
        "unsupported-arch wal-dir"
    ),
}
_KUBEFORGE_DEFAULTS = frozenset(
    {
        *(
            "allow-privileged=true",
            "authorization-mode=Node,RBAC",
            "enable-admission-plugins=NodeRestriction",
        ),
        *(
            "enable-bootstrap-token-auth=true",
            "kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname",
        ),
        *(
            "requestheader-allowed-names=front-proxy-client",
            "requestheader-extra-headers-prefix=X-Remote-Extra-",
        ),
        *("requestheader-group-headers=X-Remote-Group", "requestheader-username-headers=X-Remote-User"),
        *("secure-port=6443", "bind-address=127.0.0.1", "leader-elect=true", "allocate-node-cidrs=true"),
        *("controllers=*,bootstrapsigner,tokencleaner", "use-service-account-credentials=true"),
        *("client-cert-auth=true", "peer-client-cert-auth=true", "snapshot-count=10000", "proxy=off"),
        *("listen-metrics-urls=http://127.0.0.1:2381", "feature-gates=InitialCorruptCheck=true"),
    }
)


def single_valued_flags(name: str, program: machines.Program, findings: Findings) -> dict[str, str]:
    """Return one value for each flag, as `component_flags` has them."""
    known_flags = component_flags.TABLES[name].flags if name in component_flags.TABLES else {}
    result = {}
    for flag, values in program.flags.items():
        flag_type = known_flags[flag].type if flag in known_flags else "string"
        if flag_type == "pairs" and len(values) > 1:
            findings.blockers.add(
                f"{name} --{flag} is given several times, which an inventory cannot express; keep only one"
            )
        result[flag] = ",".join(values) if flag_type in ("strings", "map") else values[-1]
    return result


def canonical_cidrs(text: str) -> str:
    """Clear the host bits of comma-separated CIDRs, which upstream ignores and we reject."""
    try:
        return ",".join(str(ipaddress.ip_network(cidr.strip(), strict=False)) for cidr in text.split(","))
    except ValueError:
        return text  # The inventory's validation reports it.


def flag_problem(name: str, flag: str, value: str, others: Mapping[str, str] | None = None) -> str:
    """Return why our service would not start with a flag, or ""."""
    if flag == "tls-cipher-suites":
        # Discouraged suites are left out, because checking them would log a warning.
        suites = [suite for suite in value.split(",") if suite and suite not in ciphers.INSECURE_SUITES]
        try:
            ciphers.openssl_ciphers(suites)
        except UsageError as error:
            return str(error)
    return component_flags.flag_error(name, flag, value, others)


def check(name: str, flags: Mapping[str, str], findings: Findings) -> None:
    """Report the flags that our service rejects, or accepts without effect."""
    for flag, value in flags.items():
        if problem := flag_problem(name, flag, value, flags):
            findings.blockers.add(f"{name}: {problem}; remove or change --{flag} on the machines")
        elif name in component_flags.TABLES:
            for warning in component_flags.TABLES[name].parse([f"--{flag}={value}"]).warnings:
                findings.notes.add(f"{name} {warning}")


def _shared_flags_and_files(
    name: str, surveys: Sequence[machines.Survey], findings: Findings
) -> tuple[dict[str, str], dict[str, bytes]]:
    """Return the flags and files of a component, which must be the same on all machines."""
    machine_flags = []
    for machine_survey in surveys:
        if not (component_info := machine_survey.programs.get(name)):
            continue
        flags = single_valued_flags(name, component_info, findings)
        flags = {
            flag: value for flag, value in flags.items() if flag not in _FLAGS_SET_BY_ROLES[name].split()
        }
        for flag in ("bind-address", "listen-metrics-urls"):
            if machine_survey.machine.address in flags.get(flag, ""):
                del flags[flag]
                findings.notes.add(
                    f"{name} --{flag} names the machine's address and gets our default instead"
                )
        if name == API and machines.is_loopback(flags.get("bind-address")):
            del flags["bind-address"]
            findings.notes.add(f"{name} listens only on localhost, and will listen on all addresses")
        for variable in component_info.environment:
            findings.notes.add(f"the environment variable {variable} of {name} has no counterpart")
        for sidecar in component_info.sidecars:
            findings.blockers.add(f"the container {sidecar} would stop with {name}; move it to its own pod")
        machine_flags.append((flags, component_info.files))
    for flag in sorted({flag for flags, _ in machine_flags for flag in flags}):
        variants = {
            (flags.get(flag), *map(files.get, machines.flag_paths(flag, flags.get(flag, ""))))
            for flags, files in machine_flags
        }
        if len(variants) > 1:
            findings.blockers.add(f"{name} --{flag} or its file differs between machines; make it the same")
    return machine_flags[0] if machine_flags else ({}, {})


def convert_to_settings(
    surveys: Sequence[machines.Survey], findings: Findings
) -> tuple[dict[str, Any], dict[str, bytes]]:
    """Return the settings, and the files for the state's `pki` directory."""
    by_component = {name: _shared_flags_and_files(name, surveys, findings) for name in _FLAGS_SET_BY_ROLES}
    ca = next(
        machine_survey.programs[API].flag_file_content("client-ca-file")
        for machine_survey in surveys
        if API in machine_survey.programs
    )
    settings, files = _api_server_settings(*by_component[API], ca, findings)
    settings |= _controller_manager_settings(by_component[CONTROLLERS][0]) | _scheduler_settings(
        *by_component[SCHEDULER], findings
    )
    settings["software"] = {"source": "upstream"} | _etcd_settings(surveys, findings)
    settings["component_flags"] = {}
    for name, (flags, flag_files) in by_component.items():
        custom_flags = {
            flag: value for flag, value in flags.items() if f"{flag}={value}" not in _KUBEFORGE_DEFAULTS
        }
        check(name, custom_flags, findings)
        for flag in (flag for flag, value in custom_flags.items() if value in flag_files):
            findings.notes.add(
                f"{name} --{flag}: the file stays, and the user {name} must be able to read it"
            )
        settings["component_flags"] |= {name: custom_flags} if custom_flags else {}
    return settings, files


def _api_server_settings(
    flags: dict[str, str], flag_files: Mapping[str, bytes], ca: bytes, findings: Findings
) -> tuple[dict[str, Any], dict[str, bytes]]:
    settings = {
        "service_cidr": canonical_cidrs(flags.pop("service-cluster-ip-range", "10.0.0.0/24")),
        "node_port_range": flags.pop("service-node-port-range", "30000-32767"),
    }
    files = {}
    if flags.get("etcd-servers-overrides"):
        del flags["etcd-servers-overrides"]
        findings.blockers.add(
            "the API server uses a second etcd cluster; if that holds only Events, remove "
            "--etcd-servers-overrides"
        )
    if content := flag_files.get(flags.get("encryption-provider-config", "")):
        if converted_keys := keys.encryption_keys(content):
            settings["encryption_at_rest"], key_file = converted_keys
            files["encryption.key"] = key_file.encode()
            del flags["encryption-provider-config"]
        else:
            settings["encryption_at_rest"] = "none"
            findings.notes.add(
                "the encryption configuration stays as it is, and the user kube-apiserver needs access "
                "to any KMS socket"
            )
    if flags.get("audit-log-path", "-") not in ("", "-", _AUDIT_LOG):
        findings.notes.add(f"the audit log moves from {flags['audit-log-path']} to {_AUDIT_LOG}")
        flags["audit-log-path"] = _AUDIT_LOG
    proxies = flags.get("requestheader-allowed-names")
    if proxies and _FRONT_PROXY not in proxies.split(","):
        # Aggregated APIs would otherwise reject the reissued certificate.
        flags["requestheader-allowed-names"] = f"{proxies},{_FRONT_PROXY}"
        findings.notes.add(f"{API} --requestheader-allowed-names also gets {_FRONT_PROXY}, our certificate")
    if flag_files.get(flags.get("kubelet-certificate-authority", "")) == ca:
        flags["kubelet-certificate-authority"] = _CA  # so that it follows a rotation
    for flag, value in flags.items():
        moved_paths = {}
        for path in machines.flag_paths(flag, value):
            if path in flag_files and path != _CA:
                moved_paths[path] = _import_referenced_file(path, flag_files, files)
                findings.notes.add(
                    f"{path} is copied to pki/{states.ADOPTED_DIRECTORY}{path} in the state directory; "
                    "edit it there"
                )
        flags[flag] = moved_paths.get(value) or "".join(
            moved_paths.get(segment, segment) for segment in re.split("([,:])", value)
        )
    return settings, files


def _import_referenced_file(path: str, flag_files: Mapping[str, bytes], files: dict[str, bytes]) -> str:
    """Add a file and those that it names to `files`, and return its new path on the machines.

    The API server does not run as root, and machines that join later need the file too.
    """
    name = f"{states.ADOPTED_DIRECTORY}/{posixpath.normpath(path).lstrip('/')}"
    if name not in files:
        files[name] = flag_files[path]
        for referenced_path in machines.referenced_paths(path, flag_files[path]) & flag_files.keys():
            new_path = _import_referenced_file(referenced_path, flag_files, files).encode()
            pattern = rb"(?<![\w/.-])" + re.escape(referenced_path.encode()) + rb"(?![\w/.-])"
            files[name] = new_path.join(re.split(pattern, files[name]))
    return f"/etc/kubernetes/pki/{name}"


def _controller_manager_settings(flags: dict[str, str]) -> dict[str, Any]:
    flags.setdefault("allocate-node-cidrs", "false")
    cidr = canonical_cidrs(flags.pop("cluster-cidr", ""))
    settings: dict[str, Any] = {"pod_cidr": cidr} if cidr else {}
    for flag, setting in (
        ("node-cidr-mask-size", "node_cidr_mask_size_ipv6" if ":" in cidr else "node_cidr_mask_size"),
        ("node-cidr-mask-size-ipv4", "node_cidr_mask_size"),
        ("node-cidr-mask-size-ipv6", "node_cidr_mask_size_ipv6"),
    ):
        if flag in flags:
            settings[setting] = int(flags.pop(flag))
    return settings


def _scheduler_settings(
    flags: dict[str, str], flag_files: Mapping[str, bytes], findings: Findings
) -> dict[str, Any]:
    config = machines.parse_mapping(flag_files.get(flags.pop("config", ""), b""))
    for (_, key), _ in list(scheduler.validate_settings(scheduler.SchedulerSettings(config=config))):
        del config[key]
        if key not in ("apiVersion", "kind"):
            findings.notes.add(f"{key} in the scheduler's configuration gets our defaults instead")
    return {"scheduler": {"config": config}} if config else {}


def _etcd_settings(surveys: Sequence[machines.Survey], findings: Findings) -> dict[str, Any]:
    """Check the members, and choose the release of their minor version so that `--undo` stays possible."""
    members = [machine_survey for machine_survey in surveys if "etcd" in machine_survey.programs]
    for machine_survey in members:
        _check_etcd_member(machine_survey, findings)
    minors = {
        software.parse_version(machine_survey.programs["etcd"].version)[:2] for machine_survey in members
    }
    if not minors:
        findings.blockers.add(
            "no machine runs etcd as a static pod or as etcd.service; if it runs in a container, move it "
            "to the host (kubespray: etcd_deployment_type: host)"
        )
    elif len(minors) > 1:
        findings.blockers.add("the etcd members have different minor versions; finish their upgrade")
    version = software.etcd_versions().get(min(minors, default=()), software.Versions().etcd)
    return {} if version == software.Versions().etcd else {"versions": {"etcd": version}}


def _check_etcd_member(machine_survey: machines.Survey, findings: Findings) -> None:
    name, component_info = machine_survey.machine.name, machine_survey.programs["etcd"]
    # If the API server advertises another address, the remedy for that settles etcd's too.
    advertised_address = (
        machine_survey.programs[API].flag_value("advertise-address") if API in machine_survey.programs else ""
    )
    hosts = [
        families.bracket_ipv6(address)
        for address in (machine_survey.machine.address, advertised_address)
        if address
    ]
    peer, flag_name = f"https://{hosts[0]}:2380", "initial-advertise-peer-urls"
    if component_info.flag_value(flag_name).rstrip("/") not in [f"https://{host}:2380" for host in hosts]:
        findings.blockers.add(
            f"etcd runs with --{flag_name}={component_info.flag_value(flag_name)}, "
            f"and KubeForge needs {peer}; change the flag, "
            "and the member's URL with etcdctl member update",
            name,
        )
    listeners = {url.rstrip("/") for url in component_info.flag_value("listen-client-urls").split(",") if url}
    if listeners and listeners.isdisjoint(f"https://{host}:2379" for host in (*hosts, "0.0.0.0", "[::]")):
        text = f"our API servers use etcd at https://{hosts[0]}:2379; add that to etcd's --listen-client-urls"
        findings.blockers.add(text, name)
    if component_info.flag_value("wal-dir"):
        text = (
            "etcd has a separate --wal-dir; stop it, move that to member/wal in its data, and remove the flag"
        )
        findings.blockers.add(text, name)
    if directory := machine_survey.etcd_directory:
        if machine_survey.is_etcd_path_occupied:
            text = f"etcd's data is in {directory}, and {machines.ETCD_DATA} must become a link to it; "
            findings.blockers.add(f"{text}move away or unmount what is there now", name)
        elif hidden := symlinks.hidden_directory_of(directory):
            text = f"etcd's data is in {directory}, and systemd hides {hidden} from our etcd; "
            findings.blockers.add(
                f"{text}stop etcd, move its data, and change its --data-dir and mount", name
            )
        else:
            findings.notes.add(
                f"etcd's data stays in {directory}, and {machines.ETCD_DATA} links to it", name
            )
