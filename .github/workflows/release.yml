# SPDX-License-Identifier: Apache-2.0
# Builds the Debian packages, and an image of the project template on Debian 13. It attaches the packages, their lists of
# components and the checksums to the tag's release, which it creates as a draft if there is none. It stores the images as artifacts.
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
      - uses: actions/cache@v4
        with:
          path: /tmp/ccache
          key: ccache-release-${{ matrix.debian }}-${{ github.sha }}
          restore-keys: ccache-debian:${{ matrix.debian }}-
      # ./dev installs GCC and Node.js with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Build the package, and create a project with it
        run: |
          docker run --rm -v "$PWD:/src" -v /tmp/ccache:/ccache -e CCACHE_DIR=/ccache -w /src \
            -v "$(command -v micromamba):/usr/bin/micromamba" "$BASE" sh -ec '
            apt-get update -q && apt-get install -q -y --no-install-recommends ca-certificates
            ./dev package
            apt-get install -q -y --no-install-recommends ./build/package/lockstep_*.deb
            lockstep new build/shop
            cp build/package/lockstep_*.deb build/shop'
      - name: Build the image
        if: matrix.debian == 13
        run: |
          docker build -f deploy/container/Containerfile --build-arg BASE --build-arg NAME=shop -t "shop:$GITHUB_REF_NAME" build/shop
          docker run --rm "shop:$GITHUB_REF_NAME" --version
          docker save -o image.tar "shop:$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: debian-${{ matrix.debian }}
          path: |
            build/package/
            image.tar
          if-no-files-found: error

  attach:
    name: Attach the packages to the release
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
      - run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.'
          mkdir files
          cp debian-*/build/package/lockstep_* files
          cat debian-*/build/package/SHA256SUMS >files/SHA256SUMS
          env -C files sha256sum --check --strict SHA256SUMS
          gh release upload "$GITHUB_REF_NAME" --clobber files/*
