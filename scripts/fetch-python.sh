#!/bin/sh
# Creates DIRECTORY with the CPython that the machines get too: sh scripts/fetch-python.sh DIRECTORY [PLACE]
# PLACE is where the caller will move it. CONDA_MIRROR names a mirror of conda-forge.
set -eu
umask 022

fail() {
  printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
  exit 1
}

as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

directory=$1 place=${2:-$1} clone=$(cd "$(dirname "$0")/.." && pwd)
version=$(cat "$clone/.python-version") pins=$clone/requirements/python-$(uname -m).txt
channel=${CONDA_MIRROR:-https://conda.anaconda.org/conda-forge}
own_python="install Python $version, and name it with PYTHON=... if it is not on the PATH"
{ [ "$(uname -s)" = Linux ] && [ -f "$pins" ]; } || fail "Python $version was not found" "$own_python"

missing=
for program in curl unzip zstd; do
  command -v $program >/dev/null || missing="$missing $program"
done
if command -v apt-get >/dev/null; then
  [ -e /etc/ssl/certs/ca-certificates.crt ] || missing="$missing ca-certificates"
  if [ "$missing" ]; then
    echo "Installing the system packages$missing."
    as_root apt-get update -qq || echo "Continuing with the package sources that work." >&2
    # A new server often runs its first automatic update, which holds the lock.
    # shellcheck disable=SC2086
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-remove \
      -o DPkg::Lock::Timeout=300 $missing >/dev/null && missing=
  fi
fi
[ -z "$missing" ] || fail "downloading Python needs$missing" "install what is missing, and run this again"

mkdir -p "$(dirname "$directory")"
work=$(mktemp -d "$directory.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' HUP INT TERM
mkdir "$work/raw" "$work/tree"
echo "Downloading Python $version from conda-forge."
while read -r checksum path; do
  [ "$checksum" != '#' ] || continue
  url=${channel%/}/$path file=$work/${path##*/}
  curl --fail --silent --show-error --location --retry 3 --connect-timeout 30 --speed-time 60 --output "$file" "$url" ||
    fail "cannot download $url" "set https_proxy if this computer needs one, or name a mirror in CONDA_MIRROR"
  [ "$(sha256sum <"$file")" = "$checksum  -" ] ||
    fail "$url does not have the checksum $checksum" "nothing was changed; try again, or replace the mirror's copy"
  unzip -p "$file" 'pkg-*.tar.zst' | zstd -dc | tar -x --no-same-owner -C "$work/raw"
done <"$pins"

# The raw files still name the directory in which they were built. conda.py writes ones that do not.
OPENSSL_CONF=/dev/null "$work/raw/bin/python$version" -I "$clone/kubeforge/software/bundle/conda.py" "$work/tree" "$place" "$work"/*.conda ||
  fail "the downloaded Python does not run in $work" "it needs glibc 2.28, and a file system without noexec; or $own_python"
[ ! -f /etc/ssl/certs/ca-certificates.crt ] || ln -sf /etc/ssl/certs/ca-certificates.crt "$work/tree/ssl/cert.pem"
rm -rf "$directory"
mv "$work/tree" "$directory"
