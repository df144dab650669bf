#!/usr/bin/env bash
# A program that tests need, compiled from the Go modules of a folder: some minutes on two cores the first time, seconds
# once Go's own cache has them. Where there is no Go 1.27, tests that need it are skipped, but for those of clouds when
# an engine of Pulumi's is on the PATH. Usage: build-go-program.sh FOLDER PACKAGE RESULT [LINKER_FLAG]...
set -euo pipefail
folder=$1 package=$2 result=$3
shift 3
if ! bash "$(dirname "$0")/check-go.sh" "$folder"; then
  echo "$(basename "$result") is not built, and tests that need it are skipped."
  exit 0
fi
echo "compiling $(basename "$result"), which takes minutes the first time"
mkdir -p "$(dirname "$result")"
# Tests wait for the compiler longer than for what it could have made faster, but for the ciphers.
GOGC=400 nice go build -C "$folder" -trimpath -gcflags='all=-N -l' -gcflags='std=' \
  -gcflags='golang.org/x/crypto/...=' -ldflags "-s -w $*" -o "$result.new" "$package"
mv "$result.new" "$result"
