---
# The manual as a searchable site: `make docs` builds it into build/site, and `mkdocs serve` previews it.
site_name: KubeForge
site_dir: build/site
strict: true
use_directory_urls: false  # Links to directories would not work when the site is opened from disk.
hooks: [scripts/docs_site.py]
theme:
  name: material
  font: false  # Web fonts would come from another host.
  features: [content.code.copy, navigation.footer, navigation.top, search.highlight, toc.integrate]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}
extra_css: [site.css]
markdown_extensions: [{toc: {permalink: true, toc_depth: 3}}, pymdownx.highlight, pymdownx.superfences]
validation: {anchors: warn, omitted_files: warn, unrecognized_links: warn}
# Contributors' pages and the long lists are reached through links and the search.
not_in_nav: |
  /project/
  /advisories.md
  /api-differences.md
  /limits.md
  /gateway-limits.md
  /installation-reference.md
  /internals.md
  /new-kubernetes-version.md
  /operations-reference.md
  /private-apis.md
  /recipes.md
  /releasing.md
  /testing.md
nav:
  - Overview: index.md
  - Getting started:
      - tutorial.md
      - install.md
      - inventory.md
      - vault.md
      - environments.md
      - ci.md
      - production.md
      - adopt.md
      - coming-from.md
      - libvirt.md
      - terraform.md
      - cloud.md
  - Operations:
      - operate.md
      - machines.md
      - plan.md
      - rollouts.md
      - guarantees.md
      - patching.md
      - upgrade.md
      - migrations.md
      - software.md
      - distributions.md
      - upstream.md
      - backup.md
      - restore-namespace.md
      - volume-backups.md
      - watch.md
      - dashboard.md
      - logs.md
      - recovery.md
      - troubleshooting.md
      - crashing-pod.md
      - known-issues.md
  - Security:
      - users.md
      - certificates.md
      - hardening.md
      - threat-model.md
  - Cluster features:
      - networking.md
      - services.md
      - ingress.md
      - ingress-nginx.md
      - gateway-api.md
      - lets-encrypt.md
      - gateway-tenants.md
      - storage.md
      - images.md
      - air-gap.md
      - nodes.md
      - addons.md
      - addon-requirements.md
  - Development:
      - develop.md
      - scheduler-plugins.md
      - ansible-collection.md
  - Reference:
      - settings.md
      - cli.md
      - python-api.md
      - ports.md
      - metrics.md
      - support-matrix.md
      - compatibility.md
      - performance.md
      - scaling.md
      - architecture.md
  - Releases:
      - versioning.md
      - Changelog: project/CHANGELOG.md
      - Security policy: project/SECURITY.md
