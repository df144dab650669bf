"""Violations that are not bugs, mostly because upstream has the same outcome."""

import re

#: A regex for the case, one for the violation, and the reason.
_ACCEPTED = (
    (
        r"^(unused-legacy-token|old-csr|old-pod-certificate-request)\|",
        r"^only after a restart| kind is | metadata labels ",
        "Like upstream's, these cleaners do not retry before their next pass, minutes to a day later.",
    ),
    (
        r"^crd-deletion\|(.*\|restart|GET discovery #[12]\|(fail|lose-reply|delay-reply))",
        r"outlives its owner|number of ConfigMap",
        "The CRD was gone before this run of the garbage collector saw it. Upstream's cannot look up an "
        "owner of an unknown kind either, and keeps its dependents.",
    ),
    (
        r"\|POST pods #\d+\|lose-reply",
        r"Pod objects were|runs work twice|breaks parallelism",
        "A pod with a generated name may exist although its creation has failed. Upstream's controllers "
        "also drop their expectation then, and can create another pod before they see it.",
    ),
    (
        r"^job-suspended\|PATCH pods #1\|",
        r"runs work twice",
        "Like upstream's, the controller removes a pod's finalizer before it deletes the pod. If the Job is "
        "resumed in between, that pod's success is not counted.",
    ),
    (
        r"^service-replaced\|.*\|restart slow services",
        r"^[34] EndpointSlice objects were created|^[23] EndpointSlice objects were removed",
        "A controller whose first list has the old Service creates its slice once more, as upstream's does.",
    ),
    (
        r"orphans-and-adopts\|.* #[12]\|(delay-|\w+ (replicasets|pods|controllerrevisions)$)",
        r"objects were|^only after a restart: created ControllerRevision",
        "The garbage collector cannot orphan a dependent that it has not seen yet, so it deletes it later. "
        "Upstream's also orphans only what is in its graph.",
    ),
    (
        r"^statefulset-(keeps-)?claims\|POST persistentvolumeclaims",
        r"^PersistentVolumeClaim(/data-web-0 metadata.ownerReferences| metadata.name is .*data-web-1)",
        "The StatefulSet was scaled down between the creation of a PVC and that of its pod. Like upstream's, "
        "the controller applies the retention policy only to the PVCs of existing pods.",
    ),
    (
        r"^(kubelet-|volume-moves-between-nodes)",
        r"^PATCH nodes/status \w+ was meant for an earlier object",
        "This status describes the machine, so upstream's kubelet and attach/detach controller also patch "
        "the Node by name.",
    ),
    (
        r"^kubelet-node-status\|.*\|delete object",
        r"^requests do not stop: GET nodes|^only after a restart: created Node",
        "A running kubelet does not register a deleted Node again, as in upstream, but keeps looking for it.",
    ),
)


def reason(case: str, violation: str) -> str:
    """Returns why a violation is accepted, or an empty string."""
    for case_pattern, violation_pattern, text in _ACCEPTED:
        if re.search(case_pattern, case) and re.search(violation_pattern, violation):
            return text
    return ""
