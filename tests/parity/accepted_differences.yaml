---
# Every difference from upstream that a parity test accepts, including those between Kubernetes versions.
# An entry has a `name` that tests refer to, and `ours`, `upstream` and `reason` as complete sentences.
# The manual leaves out those whose `kind` is `version` (upstream has since changed to our behavior) or `cosmetic`.
# After a change, run `python -m tests.parity.differences` or `make docs` to update docs/api-differences.md.

Authorization:
  - name: custom-resource-routes
    ours: >-
      Custom resources have the routes of built-in resources. Other requests get 404 or 405: HEAD, a POST to an object,
      a write to a `/watch/` path, and paths with surplus or empty segments.
    upstream: It serves many of these for custom resources only.
    reason: One route table decides what is served.
  - name: empty-namespace
    kind: cosmetic
    ours: A write to a collection below `/namespaces//` gets 400 at once, and so does a stream.
    upstream: It starts to process the request without a namespace.
    reason: Only lists and watches can span namespaces.
  - name: verb-without-resource
    kind: cosmetic
    ours: "`/api/v1/watch` and `/api/v1/proxy` get 400."
    upstream: They get 500.
    reason: The request is what is wrong.
  - name: loopback-node-proxy
    ours: "`nodes/proxy` reaches a kubelet on a loopback address in `kubeforge dev`, or if the API server listens only on loopback."
    upstream: It never does.
    reason: Simulated nodes run there.
  - name: late-escalation-check
    kind: cosmetic
    ours: An authorizer is asked about `escalate` only once there is a valid role to store.
    upstream: It is asked first.
    reason: The decision is the same.

Controller manager:
  - name: transient-events
    kind: cosmetic
    ours: Events that come from a conflict, a stale cache or the order in which objects arrive can be missing or surplus.
    upstream: It records them in other races, and drops some Events of pending PVCs when it resyncs often.
    reason: They depend on timing.
  - name: resumed-job-past-deadline
    ours: "A Job that is resumed with `activeDeadlineSeconds: 0` is reported as resumed, and fails."
    upstream: It fails and keeps the condition `Suspended`.
    reason: It is no longer suspended.
  - name: namespace-remaining-pods
    ours: While a terminating namespace has pods, its conditions count them and their finalizers.
    upstream: They say that all content was removed.
    reason: The conditions should say what the deletion waits for.
  - name: daemon-set-node-changes
    ours: A DaemonSet is synced whenever a node's labels or taints change whether its pod should run there.
    upstream: It is synced only if a pod must be created, a bound pod deleted, or one is misscheduled. Otherwise its status and unscheduled pods wait.
    reason: The status would be out of date.
  - name: order-of-slice-writes
    kind: cosmetic
    ours: While some writes of EndpointSlices fail, others that come later in a sync are not sent.
    upstream: It creates slices before it updates any.
    reason: The result is the same once the writes succeed.
  - name: slice-deleted-after-restart
    ours: A deleted EndpointSlice is always recreated at once.
    upstream: It is not if the controller has not written it since its start.
    reason: The Service would have no endpoints.
  - name: multi-attach-events
    ours: Every pod that waits for a volume on another node gets the Event `FailedAttachVolume`.
    upstream: Only the pods that were waiting when the conflict began get it.
    reason: It is the only hint why the pod does not start.
  - name: stopped-pods-of-successful-job
    ours: The pods that a Job stops after its success policy was met never count as failed.
    upstream: They do if removing their finalizer fails at first.
    reason: They have not failed.
  - name: shorter-toleration
    ours: A pod is evicted when the shortest toleration of its node's current taints expires.
    upstream: Once an eviction is scheduled, a further taint with a shorter toleration does not bring it forward.
    reason: The toleration says how long the pod may stay.
  - name: orphaned-terminating-pod
    ours: A workload is synced when a terminating pod loses its owner reference.
    upstream: Except for a StatefulSet, it waits for the next change.
    reason: Its status would count a pod that it does not own.
  - name: pdb-follows-scale
    ours: A PDB's status is updated as soon as its workload is scaled.
    upstream: It waits for the next change of a pod or of the PDB.
    reason: With the old scale, the PDB could allow too many disruptions.
  - name: recreation-at-next-sync
    kind: cosmetic
    ours: A StatefulSet's deleted ControllerRevision or PVC is recreated at its next sync.
    upstream: It is too, but its retries and timers cause syncs at other times.
    reason: Neither watches these deletions.
  - name: terminating-stateful-set
    ours: A terminating StatefulSet gets no new ControllerRevisions.
    upstream: It recreates those that the garbage collector deletes.
    reason: No pod is created from them.
  - name: stateful-set-name-conflict
    ours: A StatefulSet creates a pod as soon as another pod with that name is gone.
    upstream: It waits for its next retry.
    reason: The backoff can grow to 16 minutes.
  - name: suspended-job-fails
    ours: A Job that exceeds its `backoffLimit` while it is suspended gets a `startTime`, and fails.
    upstream: It has no `startTime`, so the API server rejects the condition `Failed` until the Job is resumed.
    reason: The Job can no longer succeed.
  - name: cron-job-default-time-zone
    ours: A CronJob without `timeZone` is scheduled in UTC.
    upstream: It uses the controller manager's local time zone, which is UTC in its container image.
    reason: The schedule must not depend on which machine is the leader.
  - name: storage-migration-admission
    ours: A StorageVersionMigration rewrites objects without admission. Only a successful one trims a CRD's `storedVersions`.
    upstream: It fails if a policy or webhook rejects an object, and trims `storedVersions` even then.
    reason: The objects' content does not change, and a version must stay listed while objects are stored in it.
  - name: storage-migration-unknown-resource
    ours: A StorageVersionMigration of an unknown resource, or of an aggregated API's, fails with `resource NAME is not stored here`.
    upstream: It reports `resource does not exist in discovery` for the former, and migrates the latter.
    reason: The API server runs migrations on its own datastore, where it can skip objects that are up to date.
  - name: relabeled-mirrored-slice
    ours: A mirrored EndpointSlice whose `service-name` or `managed-by` label is changed gets a replacement.
    upstream: It takes its cache to be out of date, and keeps retrying without creating one.
    reason: The Service would otherwise lose its endpoints, or stop following its Endpoints.
  - name: garbage-collector-graph
    ours: The controller manager does not serve `/debug/controllers/garbagecollector/graph`.
    upstream: It draws the owner references in Graphviz format there.
    reason: It is a debugging aid outside the API, and each object's `ownerReferences` have the same information.
  - name: hpa-invalid-selector
    kind: cosmetic
    ours: An HPA whose target has a malformed selector reports `InvalidSelector`.
    upstream: It reports `FailedGetScale`.
    reason: The scale was read, and neither scales the target.
  - name: hpa-negative-average
    ours: A negative External metric with an `averageValue` target is below its target.
    upstream: It is taken for an overflow, and the HPA scales up to its maximum.
    reason: There is no load.
  - name: hpa-object-target-type
    ours: If an Object metric's target has only `value` or only `averageValue`, the HPA uses it whatever `type` says.
    upstream: The API server accepts such a target, but the metric always fails.
    reason: The target is unambiguous, and other metric types ignore `type` too.

ResourceClaims and volumes:
  - name: deleted-generated-claim
    ours: A pod's generated ResourceClaim is recreated at once if it is deleted.
    upstream: It may not be for up to an hour after its creation, while the controller remembers it.
    reason: The pod cannot start without it.
  - name: claim-of-finished-pod
    ours: A ResourceClaim is never reserved for a pod that has finished.
    upstream: It reserves and releases a shared claim for such a pod again and again, until the pod is deleted.
    reason: The pod does not use the devices, and the writes load the API server.
  - name: attributes-class-of-lost-pvc
    ours: A `Lost` PVC that is bound again gets `currentVolumeAttributesClassName` back from its PV.
    upstream: The field stays empty.
    reason: The volume still has those attributes.
  - name: selinux-labels-within-pod
    ours: The Event `MultipleSELinuxLabels` is recorded only for a volume that would be mounted with a label.
    upstream: It is recorded for every volume, such as an `emptyDir`.
    reason: Only such a mount can keep the pod from starting.

Controllers and scheduler:
  - name: nominated-topology
    ours: A nominated pod counts for anti-affinity and spread constraints in its node's whole topology domain.
    upstream: It counts only when that node is checked, and sometimes not at all.
    reason: A pod with a lower priority should not take away the place that preemption has freed.
  - name: spread-with-terminating-pods
    ours: Preemption knows that removing a terminating pod does not help a spread constraint, which does not count that pod.
    upstream: It subtracts the pod from the count anyway, and so can evict pods from a node that the preemptor cannot use.
    reason: The victims would be evicted for nothing.
  - name: nominated-without-volume
    ours: A pod loses its nominated node when one of its PVCs or PVs is deleted.
    upstream: It keeps the nomination, because an internal error ends the attempt before preemption can clear it.
    reason: A pod that cannot run should not keep other pods off the node.
  - name: scheduler-retries
    ours: An unschedulable pod is also retried when a pod that blocks it starts to terminate, or when that pod's node is deleted.
    upstream: It may wait for up to five minutes.
    reason: The pod can run.
  - name: pod-level-resource-score
    ours: "`NodeResourcesFit` scores a pod by its pod-level requests."
    upstream: It uses the containers' requests for the score, and the pod's for the filter.
    reason: The pod-level requests are what the pod will occupy.
  - name: deleted-nominated-pod
    ours: A pending pod loses its nominated node's capacity as soon as it is deleted.
    upstream: It keeps it for as long as a finalizer holds it.
    reason: The pod will never run.
  - name: missing-resource-claim
    ours: A pod whose ResourceClaim does not exist is `Unschedulable`, with a message that names the claim.
    upstream: It waits without a condition.
    reason: The user learns why.
  - name: displaced-nomination
    ours: A pod always loses its nominated node when a pod with a higher priority is nominated for it.
    upstream: It keeps the nomination if all victims of the other pod are already terminating.
    reason: The pod can look for another node at once, instead of waiting for capacity that it will not get.
  - name: huge-quantities
    ours: A request above 4 PiB, or as many units or millicores, fits on no node, and a larger node counts as that size.
    upstream: Amounts beyond 64 bits overflow, so a pod that requests `1e30` CPUs can be scheduled.
    reason: No node has that much.
  - name: volume-match-fields
    ours: The node affinity of a PV can select nodes with `matchFields`.
    upstream: The scheduler ignores `matchFields` there.
    reason: The volume is accessible only on those nodes.
  - name: attached-volume-limit
    ours: A pod whose volume is still attached to a node needs no free slot in that node's volume limit.
    upstream: It counts the volume twice until it is detached.
    reason: No further volume is attached.
  - name: extender-unknown-node
    ours: An extender's filter response is an error if it has a node that was not in the request.
    upstream: Without `nodeCacheCapable`, the pod can be bound to that node.
    reason: The node has failed the scheduler's own filters, or does not exist.
  - name: message-after-preemption
    kind: cosmetic
    ours: After the next retry, a preemptor's message says that it waits for a terminating pod.
    upstream: Sometimes it keeps the message of the attempt that preempted.
    reason: The nominated node and the victims are the same.

Kubelet:
  - name: init-last-state
    kind: cosmetic
    ours: An init container or sidecar that is stopped because its sandbox has died keeps that exit as its `lastState`.
    upstream: It removes the container before it has reported the exit.
    reason: The exit explains the restart.
  - name: restart-counted-twice
    kind: cosmetic
    ours: Replacing a container whose state is unknown counts as one restart.
    upstream: It counts as two.
    reason: The container was restarted once.
  - name: waiting-last-state
    kind: cosmetic
    ours: A container that was created but never started leaves no `lastState`.
    upstream: "It leaves `lastState: {waiting: {}}`."
    reason: That says nothing.
  - name: finished-pod-ip
    ours: A finished pod keeps its IP address in its status.
    upstream: It loses the address when the kubelet restarts or the sandbox is removed.
    reason: The address helps to find the pod in logs.
  - name: orphan-unmount-order
    ours: The volumes of a pod that was removed while the kubelet was down are unmounted after its containers have stopped.
    upstream: It does both at the same time.
    reason: The containers may still write to them.
  - name: final-status-race
    kind: cosmetic
    ours: The final status of a deleted pod shows how its latest containers ended.
    upstream: Rarely, it shows an earlier container's exit.
    reason: That is a race with upstream's removal of containers.
  - name: host-network-hooks
    ours: HTTP hooks of a `hostNetwork` pod go to the node's IP address, like its probes.
    upstream: They fail if the runtime reports no address for the sandbox, as containerd does.
    reason: The node's address is the pod's.
  - name: never-container-after-reboot
    ours: "An exited container with its own `restartPolicy: Never` stays exited when the pod gets a new sandbox."
    upstream: It runs again, and the API server then rejects the pod's status updates.
    reason: Its policy says that it must not.
  - name: pull-secret-opaque
    ours: A pull secret of any type is used if it has the key `.dockerconfigjson` or `.dockercfg`.
    upstream: It silently ignores one of the type `Opaque`.
    reason: The pod names it as a pull secret, and such pods have always run here.
  - name: pull-secret-malformed
    ours: A pull secret that cannot be parsed is logged and skipped.
    upstream: It fails every pull of the pod.
    reason: The image may be public, or another pull secret may be valid.
  - name: hook-fallback-event
    kind: cosmetic
    ours: An HTTPS hook that succeeds over HTTP causes a `LifecycleHTTPFallback` Event.
    upstream: Its event filter drops that Event.
    reason: The user should learn that the hook is not encrypted.

Custom resources:
  - name: ratcheting-ignores-unknown-fields
    ours: >-
      An unchanged value is exempt from a stricter schema, also if it has unknown fields or list items without a unique key,
      or if a rule reads one of its null fields.
    upstream: >-
      It takes the first two for changed, and reports an error for the null field. In CEL, an object with an untyped field
      also differs from itself.
    reason: The object could not be updated otherwise.
  - name: unchanged-update-is-valid
    ours: An update that changes nothing succeeds.
    upstream: It validates the object again, which fails for some that were stored under an earlier schema.
    reason: Nothing is written.
  - name: email-length
    kind: cosmetic
    ours: A string with the format `email` can have at most 65,536 characters.
    upstream: It has no limit.
    reason: SMTP allows 254, and a longer one takes much memory to check.
  - name: cel-converts-more-values
    ours: A CEL rule can read `2.0` as an integer, and base64 with `+` or `/` as bytes.
    upstream: The rule fails with an error, although the schema accepts these values.
    reason: The values are valid.
  - name: optional-old-value-keeps-types
    ours: With `optionalOldSelf`, `oldSelf.value()` equals an unchanged `self`.
    upstream: It does not if the object has a date, a duration or a `null`, because it loses their types.
    reason: The rule is meant to allow that update.
  - name: apply-drops-nulls
    ours: Server-side apply drops a `null` that the schema does not allow, as all other requests do.
    upstream: It keeps the `null`, and usually rejects the object.
    reason: Templates write `null` for what they do not set.
  - name: owners-of-mistyped-object
    kind: cosmetic
    ours: A write records its manager, also if a dropped or tolerated value has the wrong type.
    upstream: It records none. For a list item without its key, it is the other way round.
    reason: The next apply needs to know the owners.
  - name: format-of-default
    kind: cosmetic
    ours: A format that does not fit its type is ignored when a default is checked, as it is for objects.
    upstream: It applies such a format to the default instead of the type.
    reason: A default is valid if an object with that value is.
  - name: custom-resource-error-text
    kind: cosmetic
    ours: Errors in a rule's evaluation and in the decoding of a patch have other words, and some another code.
    upstream: Its messages quote Go's types and numbers, and the escaped names of fields.
    reason: Both reject the request.
  - name: crd-request-panics
    kind: cosmetic
    ours: Every request gets a response.
    upstream: It closes the connection for a few invalid schemas.
    reason: It has a bug.

Node resources and volumes:
  - name: fs-group-of-volume-in-use
    ours: "`fsGroup` never changes the existing files of a volume that a container uses. Another group takes effect once none does."
    upstream: It changes the group and modes of all files for each new pod, and for CSI volumes also after a kubelet restart.
    reason: PostgreSQL and SSH refuse files whose modes have been widened.
  - name: init-container-device-health
    ours: "`allocatedResourcesStatus` also shows the device health of init containers and sidecars."
    upstream: It shows only that of the main containers.
    reason: A sidecar's device can fail too.
  - name: pod-resources-of-request
    ours: For a container that names one request of a ResourceClaim, the PodResources API lists only that request's devices.
    upstream: It lists all devices of the ResourceClaim.
    reason: The container gets only those devices.
  - name: stale-node-resources
    ours: A restarted kubelet removes `ephemeral-storage` and huge page sizes that it no longer offers from its Node.
    upstream: It can leave them in the Node's status.
    reason: The scheduler would count on them.
  - name: rejection-reason-order
    kind: cosmetic
    ours: A pod that does not fit on the node is rejected with `OutOfcpu` or `OutOfmemory`.
    upstream: If the CPU, Memory, Device or Topology Manager also rejects it, that reason is given.
    reason: Both reasons apply, and nothing is allocated for a pod that does not fit.
  - name: volume-directory-usage
    kind: cosmetic
    ours: The usage of an `emptyDir` or ConfigMap volume counts only what is in it.
    upstream: It also counts the volume's directory.
    reason: That is one inode and at most a few blocks.

Registry and admission:
  - name: repeated-deletion
    ours: A repeated deletion of a terminating pod or namespace passes through admission, even if it changes nothing.
    upstream: It returns the object without admission.
    reason: NodeRestriction could not otherwise keep a node from reading another node's pod.
  - name: finalized-namespace
    ours: A namespace whose finalizers were removed before its deletion is deleted at once.
    upstream: It stays `Terminating` until it is deleted again.
    reason: No controller has anything left to do for it.
  - name: external-name-traffic-policy
    ours: A Service that stops being an ExternalName gets the default `internalTrafficPolicy`, unless the update names one.
    upstream: It gets the one that was last sent, which is hidden while the Service is an ExternalName.
    reason: A value that nobody can read should not decide where traffic goes.
  - name: event-rate-limit-groups
    ours: EventRateLimit also limits Events that are written through `events.k8s.io`.
    upstream: It limits only those of the core group.
    reason: Both groups write to the same storage, which the limit protects.
  - name: toleration-without-operator
    ours: A toleration without an operator counts as `Equal` when PodTolerationRestriction checks its allowlist, and when tolerations are merged.
    upstream: Only an identical entry or one with `Exists` covers it.
    reason: The API documents `Equal` as the default.
  - name: limit-range-violations
    ours: LimitRanger names the violations of all LimitRanges, and compares `maxLimitRequestRatio` exactly.
    upstream: It names those of one LimitRange, and compares in floating point, which can reject a ratio that equals the maximum.
    reason: One response shows everything that has to change, and the maximum itself is allowed.
  - name: quota-on-deadline-update
    ours: Adding `activeDeadlineSeconds` to a pod requires requests and limits only for the quotas that did not count it before.
    upstream: It requires them for every quota that matches.
    reason: A pod that is older than its quota cannot add them.
  - name: allocation-repair-interval
    ours: Missing and wrong IPAddresses are repaired at startup and about every three minutes. A lasting problem has one Event.
    upstream: They are also repaired when their Service changes, and the Event counts its repeats.
    reason: Only a manual change or a partial restore damages an IPAddress, and traffic does not depend on it.
  - name: go-json-errors
    kind: cosmetic
    ours: Errors in embedded JSON are worded as in Go 1.26.
    upstream: A build with Go 1.27 names the field by its path.
    reason: Upstream builds 1.37 with Go 1.26.
  - name: rejection-details
    kind: cosmetic
    ours: >-
      An unavailable `healthCheckNodePort` gets 422, an ephemeral container with a Secret that is not mountable gets 403,
      and a Binding's failed precondition names no datastore key.
    upstream: The first two get 500, and the last is worded as a storage error.
    reason: The request is what is wrong.

CRD conversion:
  - name: unconverted-object-is-intact
    ours: If a conversion webhook fails on a read, the error is only the webhook's.
    upstream: It calls the object corrupt, and so lets it be deleted without finalizers or admission.
    reason: The stored object is intact.
  - name: apply-removes-last-label
    ours: A server-side apply can remove the last label of an object whose field managers use three versions.
    upstream: It sometimes fails with 500, because it sends the conversion webhook an object without metadata.
    reason: The request is valid.

kube-proxy:
  - name: node-port-addresses
    ours: In nftables mode, NodePorts listen on all InternalIP and ExternalIP addresses of the Node by default.
    upstream: They listen only on the first one of each IP family.
    reason: Earlier releases serve these addresses. Set `nodePortAddresses` to restrict them.
  - name: health-check-addresses
    ours: A `healthCheckNodePort` listens on all local addresses.
    upstream: It listens only on the NodePort addresses.
    reason: Some cloud load balancers send their checks to the load balancer's own IP.
  - name: second-ip-family
    ours: An IP family that `clusterCIDR` does not name is proxied once a ServiceCIDR and the Node have addresses of it.
    upstream: Both families are always proxied if the kernel supports them.
    reason: A single-stack cluster needs no second set of rules.
  - name: udp-node-port-flows-without-endpoints
    ours: UDP flows through a NodePort are deleted when the Service's last endpoint stops serving.
    upstream: They stay until the Service has an endpoint again. Only flows to its other addresses are deleted.
    reason: Packets must not keep going to an address that another pod may get.
  - name: changed-node-addresses
    ours: kube-proxy follows a change of its Node's addresses, and keeps running if the Node is deleted.
    upstream: It exits in both cases, in order to be restarted.
    reason: It reads the addresses at every sync.
  - name: endpoint-port-range
    ours: An EndpointSlice's port is ignored if its number is not between 1 and 65535.
    upstream: The number is written into the rules unchecked.
    reason: The kernel would reject the update for all Services.
  - name: ipvs-internal-local
    ours: "In IPVS mode, `internalTrafficPolicy: Local` drops traffic on a node without endpoints."
    upstream: It uses the endpoints on other nodes.
    reason: The policy promises local traffic, and the other modes drop it too.
