#!/usr/bin/env bash
# Upstream's own conformance binary against a cluster that runs: the newest source with all its dependencies that apt
# has is Kubernetes 1.20's, in Debian 12. tests/conformance/README.md says what it finds.
#
#   upstream-e2e.sh build                 e2e.test and the tests' programs (2 cores: half an hour, 5 GB in .cache)
#   upstream-e2e.sh images INVENTORY      makes the images that the tests name and puts them on the cluster's nodes
#   upstream-e2e.sh run FOCUS [OPTION]... runs the conformance tests that match, against KUBECONFIG; E2E_NODES at once
#                                         (6); with 1 also those that need the cluster for themselves
set -euo pipefail
cd "$(dirname "$0")/.."
cache=$PWD/.cache/upstream-e2e
bin=$cache/bin
source=$cache/gopath/src/k8s.io/kubernetes
export PATH=$PWD/.venv/bin:$PWD/.cache/bin:$PATH

fetch() {
  local apt=$cache/apt mirror
  mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$(dirname "$source")"
  mirror=$(sed -nE 's/^URIs: *//p; s/^deb (\[[^]]*\] )?([^ ]+) .*/\2/p' /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list 2>/dev/null | head -n 1 || true)
  printf 'deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s bookworm main\n' \
    "${mirror:-http://deb.debian.org/debian}" >"$apt/sources.list"
  local options=(-o "Dir::Etc::SourceList=$apt/sources.list" -o "Dir::Etc::SourceParts=/dev/null"
    -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt" -o "APT::Sandbox::User=root")
  apt-get "${options[@]}" -qq update
  (cd "$apt" && apt-get "${options[@]}" -qq source --download-only kubernetes)
  dpkg-source --no-check -x "$apt"/kubernetes_*.dsc "$source"
  rm -r "$apt"
}

# The source and Go's environment, for what is built from it.
prepare() {
  apt-get install -y -q --no-install-recommends --no-upgrade dpkg-dev golang-1.19-go go-bindata
  [ -d "$source" ] || fetch
  mkdir -p "$bin"
  cd "$source"
  export PATH=/usr/lib/go-1.19/bin:$PATH GOPATH=$cache/gopath GOCACHE=$cache/go-build GO111MODULE=off CGO_ENABLED=0
  local release name
  release=$(sed -nE '1s/.*really([0-9.]+)-.*/\1/p' debian/changelog)
  flags="-s -w"
  for name in "Version=v$release" "Major=${release%%.*}" "Minor=$(cut -d . -f 2 <<<"$release")"; do
    flags+=" -X k8s.io/kubernetes/vendor/k8s.io/component-base/version.git$name"
  done
}

build() {
  prepare
  # The tests' manifests: upstream generates this file in its build, Debian's package leaves it out.
  go-bindata -nometadata -o test/e2e/generated/bindata.go -pkg generated -ignore '\.(jpg|png|md)$' -ignore BUILD \
    test/{conformance/testdata,e2e/testing-manifests,e2e_node/testing-manifests,images,fixtures}/...
  nice go test -c -vet=off -ldflags "$flags" -o "$bin/e2e.test" ./test/e2e
  nice go build -ldflags "$flags" -o "$bin/" ./cmd/kubectl ./test/images/agnhost ./vendor/k8s.io/sample-apiserver \
    ./vendor/github.com/onsi/ginkgo/ginkgo
  nice go build -o "$bin/nnp" ./test/images/nonewprivs
}

images() {
  local context=$cache/images node name options
  mkdir -p "$context"
  if [ ! -f "$context/root.tar" ]; then
    options=(--mode=root --variant=essential --format=tar --dpkgopt=force-unsafe-io '--aptopt=Acquire::Languages "none"')
    options+=(--dpkgopt='path-exclude=/usr/share/'{man,doc,locale}'/*')
    options+=(--include=bash,bind9-dnsutils,busybox-static,ca-certificates,curl,etcd-server,iperf,iproute2,netcat-openbsd)
    mmdebstrap "${options[@]}" --customize-hook='ln -s /usr/bin/etcd "$1/usr/local/bin/etcd"' \
      bookworm "$context/root.tar.new" /etc/apt/sources.list.d/debian.sources
    mv "$context/root.tar.new" "$context/root.tar"
  fi
  cp "$bin"/{agnhost,sample-apiserver,nnp} "$source"/test/images/agnhost/porter/localhost.{crt,key} "$context"
  chmod u+s "$context/nnp"
  for name in nautilus kitten; do
    cp "$source/test/images/$name/html/data.json" "$context/$name.json"
  done
  echo "a page" >"$context/index.html"
  local tags=()
  while read -r target name; do
    podman build -q --target "$target" -t "$name" -f scripts/upstream-e2e/Containerfile "$context" >/dev/null
    tags+=("$name")
  done <scripts/upstream-e2e/images.txt
  podman save -q --format docker-archive --multi-image-archive -o "$context/images.tar.new" "${tags[@]}"
  mv "$context/images.tar.new" "$context/images.tar"
  for node in $(kubectl get nodes -o name); do
    kubeforge ssh -i "$1" "${node#node/}" ctr -n k8s.io images import - <"$context/images.tar"
    kubeforge ssh -i "$1" "${node#node/}" ctr -n k8s.io images tag --force localhost/kubeforge/pause:1 k8s.gcr.io/pause:3.2
  done
}

run() {
  local focus=$1 nodes=${E2E_NODES:-6} skip=()
  shift
  [ "$nodes" = 1 ] || skip=(--skip='\[(Serial|Disruptive)\]')
  # Since 1.24 a service account has no Secret to wait for; master was the name of the control plane's taint.
  exec "$bin/ginkgo" --noColor --nodes="$nodes" --focus="$focus.*\\[Conformance\\]" "${skip[@]}" \
    "$bin/e2e.test" -- --provider=skeleton --kubeconfig="$KUBECONFIG" --kubectl-path="$bin/kubectl" \
    --e2e-verify-service-account=false --non-blocking-taints=node-role.kubernetes.io/control-plane \
    --disable-log-dump --report-dir="$cache/report" "$@"
}

"$@"
