---
__base_has_apt: "{{ kubeforge_bundled.has_apt | default(true) }}"
# Not in /etc/kubeforge, which only root can read on the control plane.
__base_cas: /etc/kubeforge-cas/cas.pem
# apt takes one file instead of the system's CAs, so each `apt update` joins the current ones with ours.
__base_apt_cas: /var/lib/apt/kubeforge-cas.pem
__base_write_apt_cas: "umask 022; cat /etc/ssl/certs/ca-certificates.crt {{ __base_cas }} >{{ __base_apt_cas }} 2>/dev/null || true"
