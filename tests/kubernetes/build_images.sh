#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: confine.sh NAME build_images.sh DEBIAN_TAR
# Builds the images bank:1 to bank:3 from $WORK/context, and the image of the pods' sandboxes, into $WORK/images.
set -euo pipefail
export BUILDAH_ISOLATION=chroot STORAGE_DRIVER=overlay
mkdir -p images

base=$(buildah from scratch)
buildah add --quiet "$base" "$1" /
buildah commit --quiet "$base" docker.io/library/debian:13-slim

sandbox=$(buildah from scratch)
buildah add --quiet "$sandbox" /usr/bin/catatonit /
buildah config --entrypoint '["/catatonit", "-P"]' "$sandbox"
buildah commit --quiet "$sandbox" docker-archive:images/sandbox.tar:localhost/sandbox:1

previous=debian:13-slim
for release in 1 2 3; do
  buildah build --quiet --layers --pull-never --tag docker.io/library/bank:$release \
    --build-arg NAME=bank --build-arg RELEASE=$release --build-arg PREVIOUS=$previous context
  buildah push --quiet --disable-compression bank:$release oci:layout:docker.io/library/bank:$release
  previous=bank:$release
done

# In one archive, the images share their layers.
tar -C layout -cf images/bank.tar .
