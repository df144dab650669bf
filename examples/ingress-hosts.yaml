# Limits the Ingresses of a namespace to the domains in its annotation, and to their subdomains:
#
#   kubectl annotate namespace shop kubeforge.io/domains=shop.example.com,shop.example.org
#
# A namespace without the annotation can publish nothing. Its users must not be allowed to change the Namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ingress-hosts
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [networking.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [ingresses]}
  matchConditions:
    # Finalizers can still be removed from an Ingress that is older than this policy.
    - name: changes-what-is-served
      expression: >-
        oldObject == null || object.spec != oldObject.spec ||
        object.metadata.?annotations.orValue({}) != oldObject.metadata.?annotations.orValue({})
  variables:
    - name: domains
      expression: >-
        namespaceObject.metadata.?annotations[?'kubeforge.io/domains'].orValue('')
        .split(',').map(domain, domain.trim()).filter(domain, domain != '')
    # A rule without a host, or an Ingress without rules, would get the requests for all unknown hosts.
    - name: ruleHosts
      expression: "has(object.spec.rules) ? object.spec.rules.map(rule, rule.?host.orValue('*')) : ['*']"
    - name: aliases
      expression: >-
        object.metadata.?annotations[?'nginx.ingress.kubernetes.io/server-alias'].orValue('')
        .split(',').map(alias, alias.trim()).filter(alias, alias != '')
    # from-to-www-redirect also publishes example.com for www.example.com.
    - name: redirectHosts
      expression: >-
        object.metadata.?annotations[?'nginx.ingress.kubernetes.io/from-to-www-redirect'].orValue('false') == 'false'
        ? [] : variables.ruleHosts.filter(host, host.startsWith('www.')).map(host, host.substring(4))
    - name: tlsHosts
      expression: "has(object.spec.tls) ? object.spec.tls.map(entry, has(entry.hosts) ? entry.hosts : []) : []"
  validations:
    - expression: >-
        ([variables.ruleHosts + variables.aliases + variables.redirectHosts] + variables.tlsHosts).all(hosts,
        hosts.all(host, variables.domains.exists(domain, host == domain || host.endsWith('.' + domain))))
      message: >-
        every rule needs a host, and all hosts in rules, tls, server-alias and from-to-www-redirect must be in the
        domains of the namespace's annotation kubeforge.io/domains
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ingress-hosts
spec:
  policyName: ingress-hosts
  validationActions: [Deny]
