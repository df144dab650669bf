"""Finds the routes that are served only because a protection that they ask for is ignored. No I/O."""

from collections.abc import Sequence

from control_plane.api.meta import Object, ObjectKey, annotations_of, key_of, namespace_of
from control_plane.lib.gateway import ingress, ingress_backends, ingress_classes, ingress_tls
from control_plane.lib.gateway.nginx import options
from kubeforge.config.gateway import GatewaySettings
from kubeforge.protections.model import Findings, Routes, classes_with


def check(routes: Routes, settings: GatewaySettings, findings: Findings) -> None:
    compiled, served, count = (
        routes.compile(settings),
        routes.served_ingresses(settings),
        len(findings.problems),
    )
    closed = {
        key_of(fault.about): fault.message
        for fault in compiled.plan.faults
        if fault.reason == ingress_backends.PROTECTION_REASON
    }
    findings.problems += [f"Ingress {'/'.join(key)} would be closed: {text}" for key, text in closed.items()]
    for verdict in compiled.gateways.policies:
        states = (states["Accepted"] for _, states in verdict.gateways)
        for message in {state.message for state in states if state.reason == "TargetNotFound"}:
            findings.problems.append(
                f"BackendTLSPolicy {'/'.join(key_of(verdict.policy))} would close the routes to its "
                f"Service: {message}"
            )
    if len(findings.problems) > count:
        findings.remedies.append("correct or remove the protections that the gateway cannot provide")
    _check_plain_http(routes, settings, served, findings)
    for item in served:
        opts, _ = options.parse(annotations_of(item), namespace_of(item))
        if opts.backend_tls and not opts.canary and key_of(item) not in closed:
            findings.risks.append(
                f"the proxy-ssl annotations of Ingress {'/'.join(key_of(item))} take effect, so it returns "
                "503 if its backends' certificates or TLS settings do not match them"
            )


def _check_plain_http(
    routes: Routes, settings: GatewaySettings, served: Sequence[Object], findings: Findings
) -> None:
    classes = ingress_classes.read(classes_with(routes.classes, settings))
    certificates = ingress_tls.Certificates(routes.secrets, [])
    if classes.default_certificate:
        certificates.set_default_certificate(classes.default_certificate)
    redirected, unusable = set[str](), list[tuple[Object, set[str], str]]()
    for item in served:
        opts, _ = options.parse(annotations_of(item), namespace_of(item))
        is_nginx = ingress.ingress_class_name(item) in (ingress.NGINX, *classes.replaced)
        for entry in () if opts.canary else (item.get("spec") or {}).get("tls") or ():
            hosts = ingress_tls.redirected_hosts({**item, "spec": {**item["spec"], "tls": [entry]}})
            problem = certificates.secret_problem(
                ObjectKey(namespace_of(item), entry.get("secretName") or "")
            )
            if is_nginx or not problem:
                redirected |= hosts
            elif opts.ssl_redirect and not opts.force_ssl_redirect and not opts.passthrough:
                unusable.append((item, hosts, problem[1]))
    problems = [
        f"Ingress {'/'.join(key_of(item))} would no longer serve {', '.join(sorted(hosts - redirected))} "
        f"over plain HTTP, and has no certificate: {message}"
        for item, hosts, message in unusable
        if hosts - redirected
    ]
    if problems:
        findings.problems += problems
        findings.remedies.append(
            "provide the TLS Secrets, or keep plain HTTP with: kubectl annotate ingress -n NAMESPACE NAME "
            f"{ingress_tls.REDIRECT}=false"
        )
