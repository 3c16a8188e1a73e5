#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# usage: prepare.sh DIRECTORY MIRROR
# Installs Kubernetes from conda-forge in DIRECTORY/conda, and creates DIRECTORY/debian.tar as the base of the images. The
# base has the host's Debian release, so that it can run the host's programs. Must run as root. Keeps what exists.
set -euo pipefail
output=$(readlink -f "$1") mirror=$2

if [[ ! -x $output/conda/bin/kubelet ]]; then
  micromamba create --quiet --yes --prefix "$output/conda" --override-channels --channel conda-forge \
    kubernetes-{node,server,client}=1.34 etcd coredns
fi

if [[ ! -e $output/debian.tar ]]; then
  # shellcheck source=/dev/null
  suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
  mmdebstrap --quiet --variant=apt --format=tar --dpkgopt=force-unsafe-io \
    --aptopt="Acquire::Languages none; $(apt-config dump Acquire::http Acquire::https)" \
    "$suite" "$output/debian.tar.part" "$mirror"
  mv "$output/debian.tar.part" "$output/debian.tar"
fi
