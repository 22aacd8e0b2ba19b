#!/bin/sh
# Deploys a new release to one machine after the other. Don't run a plain "fly deploy": it updates all process groups at
# once, and without a majority nobody can write. The next machine has its turn when the one before passes its health check.
set -eu
cd "$(dirname "$0")"

app=$(sed -n 's/^app = "\(.*\)"$/\1/p' fly.toml)
release=release-$(date -u +%Y%m%d-%H%M%S)

fly deploy --build-only --push --image-label "$release"
for group in node1 node2 node3; do
  fly deploy --image "registry.fly.io/$app:$release" --process-groups "$group"
done
