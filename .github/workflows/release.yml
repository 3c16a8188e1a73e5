# SPDX-License-Identifier: Apache-2.0
# Builds the Debian packages, and an image of the project template from each. It stores them as artifacts, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    name: Package and image for Debian ${{ matrix.debian }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      matrix:
        debian: [12, 13]
    env:
      BASE: debian:${{ matrix.debian }}-slim
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: |
          grep -F "  version: '${GITHUB_REF_NAME#v}'" meson.build
      - name: Build the package, and create a project with it
        run: |
          docker run --rm -v "$PWD:/src" -w /src "$BASE" sh -ec '
            ./dev package
            apt-get install -q -y --no-install-recommends ./build/package/lockstep_*.deb
            lockstep new build/shop
            cp build/package/lockstep_*.deb build/shop'
      - name: Build the image
        run: |
          docker build -f deploy/container/Containerfile --build-arg BASE --build-arg NAME=shop -t "shop:$GITHUB_REF_NAME" build/shop
          docker run --rm "shop:$GITHUB_REF_NAME" --version
          docker save -o image.tar "shop:$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: debian-${{ matrix.debian }}
          path: |
            build/package/*.deb
            image.tar
          if-no-files-found: error
