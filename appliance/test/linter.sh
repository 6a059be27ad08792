#!/bin/sh
# linter.sh VERSION FILE: installs that version of golangci-lint as FILE. It takes conda-forge's build
# on a machine that has micromamba, and otherwise compiles it, which takes about two minutes.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if ! command -v micromamba >/dev/null ||
	! timeout 120 micromamba create -q -y -p "$work/tool" --override-channels -c conda-forge "golangci-lint=${1#v}"; then
	GOBIN=$work/tool/bin go install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$1"
fi
install -D "$work/tool/bin/golangci-lint" "$2.$$"
mv "$2.$$" "$2" # another clone may look for it meanwhile
