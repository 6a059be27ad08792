#!/bin/sh
# check.sh FOLDER [--write]: checks the format, lint and types of assets/pages, with tools that it installs in FOLDER.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
assets=$here/../assets
mkdir -p "$1"
cd "$1"
shift

cp "$here/package.json" "$here/package-lock.json" "$here/biome.json" "$here/tsconfig.json" "$here/globals.d.ts" .
if ! cmp -s package-lock.json node_modules/installed; then
	npm ci --engine-strict --ignore-scripts --no-audit --no-fund
	cp package-lock.json node_modules/installed
fi
# TypeScript 5 is installed only for openapi-typescript, which needs its compiler API.
PATH=$PWD/node_modules/typescript-7/bin:$PWD/node_modules/.bin:$PATH

rm -rf assets
mkdir assets
cp -r "$assets/pages" assets/
failed=0
biome check --error-on-warnings --max-diagnostics=100 "$@" assets/pages || failed=1
[ $# = 0 ] || cp assets/pages/* "$assets/pages/"

# The modules beside the folder give their declarations, and are not checked themselves.
openapi-typescript "$here/../../openapi/openapi.json" --default-non-nullable=false -o openapi.d.ts >/dev/null
tsc --ignoreConfig --allowJs --noCheck --declaration --emitDeclarationOnly --target esnext --outDir assets "$assets"/*.js
rm -f assets/pages/*.d.ts
tsc || failed=1
exit $failed
