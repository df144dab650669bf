#!/bin/sh
# Installs or upgrades the kubeforge command from this clone or an air gap file, with the tested versions of its libraries.
# Run it without sudo: pip then uses your mirror and proxy, and sudo is called only where it is needed.
set -eu
umask 022

usage() {
  cat <<'END'
Usage: ./install.sh [--prefix DIRECTORY] [--air-gap FILE] [--uninstall] [aws] [azure] [gcp]

  --prefix DIRECTORY  Install into its lib/kubeforge and bin. The default is /usr/local; ~/.local needs no sudo.
  --air-gap FILE      Install from a file of `kubeforge air-gap save`, without a network.
  --uninstall         Remove KubeForge from this computer. Clusters and their state directories stay.
  aws, azure, gcp     Add the library of that cloud. An upgrade keeps it.

On Linux it brings its own Python, from conda-forge or the mirror in CONDA_MIRROR. PYTHON names a Python 3.15 to use instead.
END
}

fail() {
  printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
  exit 1
}

as_root() {
  if [ "$(id -u)" = 0 ]; then
    "$@"
  elif command -v sudo >/dev/null; then
    sudo "$@"
  else
    fail "this needs root, and sudo is not installed: $*" "run ./install.sh as root"
  fi
}

in_prefix() {
  if [ "$needs_root" ]; then as_root "$@"; else "$@"; fi
}

# Sets $python. Its own one waits in $scratch/python until the installation begins.
provide_python() {
  if [ "${PYTHON:-}" ] || [ ! -d /proc/self ]; then
    python=${PYTHON:-python3.15}
    "$python" -c 'import sys; sys.exit(sys.version_info[:2] != (3, 15))' 2>/dev/null ||
      fail "$python is missing, or is not Python 3.15" "install Python 3.15, and name it with PYTHON=... if it is not on the PATH"
    return
  fi
  python=$scratch/python/bin/python3.15
  if [ "$air_gap" ]; then unpack_python; else sh "$clone/scripts/fetch-python.sh" "$scratch/python" "$target/python"; fi
}

unpack_python() {
  member=installer/python-$(uname -m).tar.gz
  tar -xOf - SHA256SUMS <"$air_gap" >"$scratch/sums" 2>/dev/null || fail "the air gap file $air_gap is damaged: it is incomplete" "$save_again"
  checksum=$(awk -v name="$member" '$2 == name { print $1 }' "$scratch/sums")
  [ "$checksum" ] || fail "$air_gap has no Python for this computer" "save it with --admin-host for Linux on $(uname -m)"
  tar -xOf - "$member" <"$air_gap" >"$scratch/archive" 2>/dev/null || true
  [ "$(sha256sum <"$scratch/archive")" = "$checksum  -" ] ||
    fail "the air gap file $air_gap is damaged: '$member': it has the wrong checksum" "$save_again"
  mkdir "$scratch/python"
  { tar -xzf "$scratch/archive" --no-same-owner -C "$scratch/python" && "$python" -I -c ''; } ||
    fail "Python does not run in $scratch" "it needs glibc 2.28, and a TMPDIR with 1 GB of free space and without noexec"
}

install_system_packages() {
  packages=
  command -v apt-get >/dev/null || return 0
  command -v ssh >/dev/null || packages="$packages openssh-client"
  [ -e /etc/ssl/certs/ca-certificates.crt ] || packages="$packages ca-certificates"
  [ -n "$packages" ] || return 0
  echo "Installing the system packages ${packages# }."
  as_root apt-get update -qq || echo "Continuing with the package sources that work." >&2
  # A new server often runs its first automatic update, which holds the lock.
  # shellcheck disable=SC2086
  as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-remove \
    -o DPkg::Lock::Timeout=300 $packages >/dev/null ||
    fail "apt could not install ${packages# }" "install them yourself, and run ./install.sh again"
}

# Prints a file or directory through which another user than root can change what this Python runs.
user_writable_part() {
  "$1" -IS - <<'END'
import os, pathlib, sys, sysconfig
program, library = pathlib.Path(sys._base_executable), pathlib.Path(sysconfig.get_path("stdlib"))
starts = (program, program.resolve(), library, library.resolve())
for path in (*(part for start in starts for part in (start, *start.parents)), *library.rglob("*")):
    if path.exists() and "site-packages" not in path.parts[len(library.parts):]:
        status = path.stat()
        is_shared = status.st_mode & 0o002 or (status.st_mode & 0o020 and status.st_gid)
        if status.st_uid or (is_shared and not status.st_mode & 0o1000):
            sys.exit(print(path))
END
}

# Prints the lock file, and those of the clouds that are requested or installed.
requirements() {
  cat "$clone/requirements/operator.txt"
  for cloud in aws azure gcp; do
    case " $clouds " in
      *" $cloud "*) ;;
      *) ls -d "$previous"/lib/*/site-packages/pulumi_"$cloud"* >/dev/null 2>&1 || continue ;;
    esac
    cat "$clone/requirements/$cloud.txt"
  done
}

# Verifies the whole air gap file, and writes its wheels and their list into the directory $1.
# kubeforge/software/bundle/air_gap_file.py describes the format.
unpack_wheels() {
  "$python" -I - "$air_gap" "$1" <<'END'
import hashlib, json, pathlib, platform, re, sys, tarfile
path, directory = sys.argv[1], pathlib.Path(sys.argv[2])
name = "SHA256SUMS"
try:
    with tarfile.open(path, "r:") as archive:
        first = archive.next()
        if not (first and first.name == name and first.isreg() and first.size < 2**22):
            raise ValueError("it is not the first member")
        pending = dict(line.split("  ", 1)[::-1] for line in archive.extractfile(first).read().decode().splitlines())
        while member := archive.next():
            name = member.name
            if member.type != tarfile.REGTYPE or member.issparse() or name not in pending:
                raise ValueError("it does not belong into the file")
            if hashlib.file_digest(archive.extractfile(member), "sha256").hexdigest() != pending.pop(name):
                raise ValueError("it has the wrong checksum")
            if match := re.fullmatch(r"(?:installer/(?=\w)|(?=contents\.json$))([\w.+-]+)", name):
                (directory / match[1]).write_bytes(archive.extractfile(member).read())
        if pending:
            name = ", ".join(pending)
            raise ValueError("it is missing")
    name = "contents.json"
    contents = json.loads((directory / name).read_bytes())
    admin_host = contents["admin_host"]
except OSError as error:
    sys.exit(print(f"cannot unpack {path}: {error}"))
except (tarfile.TarError, ValueError, KeyError, TypeError, MemoryError, OverflowError, RecursionError) as error:
    sys.exit(print(f"the air gap file {path} is damaged: {name!r}: {error}"))
host = f"{sys.platform}/" + {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
if host != admin_host:
    print(f"{path} is for {admin_host}, and needs --admin-host {host}")
END
}

# A distribution's Python may come without pip, so the file's uv installs the wheels.
install_from_air_gap() {
  "$python" -m venv --without-pip "$target"
  "$python" -I - "$wheels"/uv-*.whl "$target/uv" <<'END'
import os, sys, zipfile
with zipfile.ZipFile(sys.argv[1]) as wheel, open(sys.argv[2], "wb") as program:
    program.write(wheel.read(next(name for name in wheel.namelist() if name.endswith("/scripts/uv"))))
os.chmod(sys.argv[2], 0o755)
END
  "$target/uv" pip install --quiet --no-config --no-cache --offline --no-index --no-deps --link-mode copy --compile-bytecode \
    --python "$target/bin/python" --find-links "$wheels" --require-hashes --requirement "$wheels/requirements.txt" ||
    fail "the wheels could not be installed, and nothing was changed" "this computer needs glibc 2.28 or macOS 15, and 1 GB of free space"
  rm "$target/uv"
}

install_from_clone() {
  requirements >"$target/requirements.txt"
  "$python" -m venv "$target"
  pip_install --require-hashes --requirement "$target/requirements.txt"
  pip_install "$clone"
}

pip_install() {
  "$target/bin/python" -m pip install --quiet --disable-pip-version-check --no-user --no-deps "$@" ||
    fail "pip failed, and nothing was changed" "this computer must reach a Python package index; set https_proxy or PIP_INDEX_URL if it needs them"
}

remove_scratch() {
  rm -rf "$scratch"
}

restore_previous() {
  remove_scratch
  in_prefix rm -rf "$target"
  [ ! -d "$previous" ] || in_prefix mv "$previous" "$target"
}

prefix=/usr/local clouds='' uninstall='' air_gap=''
save_again='nothing was changed; copy the file again, or create it with: kubeforge air-gap save FILE'
while [ $# -gt 0 ]; do
  case $1 in
    --prefix) prefix=${2:-} && shift $(($# > 1)) ;;
    --prefix=*) prefix=${1#*=} ;;
    --air-gap) air_gap=${2:-?} && shift $(($# > 1)) ;;
    --air-gap=*) air_gap=${1#*=} && air_gap=${air_gap:-?} ;;
    --uninstall) uninstall=yes ;;
    aws | azure | gcp) clouds="$clouds $1" ;;
    -h | --help) usage && exit ;;
    *) fail "unknown argument $1" "./install.sh --help" ;;
  esac
  shift
done
case $prefix in /*) ;; *) fail "--prefix needs an absolute path" "for example: ./install.sh --prefix ~/.local" ;; esac

clone=$(cd "$(dirname "$0")" && pwd)
if [ "$air_gap" ]; then
  [ -f "$air_gap" ] || fail "--air-gap needs a file, and $air_gap is none" "create it with: kubeforge air-gap save FILE"
  [ -z "$clouds" ] || fail "an air gap file has no libraries for clouds" "leave out$clouds"
elif [ -z "$uninstall" ] && [ ! -f "$clone/requirements/operator.txt" ]; then
  fail "$clone is not a clone of KubeForge" "to install from an air gap file, run: ./install.sh --air-gap FILE"
fi
# The path stays the same in every release, because the unit of `kubeforge watch` names it.
target=$prefix/lib/kubeforge previous=$prefix/lib/kubeforge.previous link=$prefix/bin/kubeforge
marker=installed-by-kubeforge
for directory in "$target" "$previous"; do
  [ ! -e "$directory" ] || [ -e "$directory/$marker" ] ||
    fail "$directory was not created by this script" "move it away, or choose another --prefix"
done
if [ -e "$link" ] && [ "$(readlink "$link")" != "$target/bin/kubeforge" ]; then
  fail "$link belongs to another installation" "remove it, or choose another --prefix"
fi
needs_root=yes
if mkdir -p "$prefix/lib" "$prefix/bin" 2>/dev/null && [ -w "$prefix/lib" ] && [ -w "$prefix/bin" ]; then needs_root=''; fi

if [ "$uninstall" ]; then
  in_prefix rm -rf "$target" "$previous" "$link"
  echo "KubeForge is removed from $prefix."
  exit
fi

scratch=$(mktemp -d "${TMPDIR:-/tmp}/kubeforge-XXXXXX") wheels=$scratch/wheels
trap remove_scratch EXIT
trap 'exit 130' HUP INT TERM
if [ "$air_gap" ]; then
  echo "Verifying $air_gap."
  provide_python
  mkdir "$wheels"
  problem=$(unpack_wheels "$wheels")
  [ -z "$problem" ] || fail "$problem" "$save_again"
  command -v ssh >/dev/null || echo "warning: KubeForge needs OpenSSH's client, and ssh is not on the PATH" >&2
else
  provide_python
  install_system_packages
fi
# On macOS, Homebrew's and python.org's Pythons always belong to the administrator, and nothing needs sudo.
if { [ "$needs_root" ] || [ "$(id -u)" = 0 ]; } && [ -d /proc/self ] && [ "${PYTHON:-}" ]; then
  writable=$(user_writable_part "$python") || fail "the owner of $python could not be checked" "name another Python with PYTHON=..."
  [ -z "$writable" ] || fail "\`sudo kubeforge\` would run $python, but a user can change $writable" \
    "leave PYTHON out, or install only for that user: ./install.sh --prefix ~/.local"
fi
echo "Installing KubeForge into $target."
in_prefix mkdir -p "$prefix/lib" "$prefix/bin"
if [ -d "$previous" ]; then # An earlier run was killed.
  in_prefix rm -rf "$target"
elif [ -d "$target" ]; then
  in_prefix mv "$target" "$previous"
fi
trap restore_previous EXIT
in_prefix install -d -m 755 -o "$(id -u)" "$target"
touch "$target/$marker"
if [ -d "$scratch/python" ]; then
  mv "$scratch/python" "$target/python"
  python=$target/python/bin/python3.15
fi
if [ "$air_gap" ]; then install_from_air_gap; else install_from_clone; fi
version=$("$target/bin/kubeforge" version)
# `sudo kubeforge` must not run files that a user can change.
[ -z "$needs_root" ] || as_root chown -hR 0:0 "$target"
in_prefix ln -sf "$target/bin/kubeforge" "$link"
trap remove_scratch EXIT
in_prefix rm -rf "$previous"

echo "Installed $link: $version"
[ "$(command -v kubeforge)" = "$link" ] || echo "Put it on your PATH with: export PATH=\"$prefix/bin:\$PATH\""
