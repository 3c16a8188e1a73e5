# SPDX-License-Identifier: Apache-2.0
# The compiler and the libraries for ./dev demo, ./dev test and ./dev install, on any Linux with glibc 2.34 or newer.
# It needs no root access:
#
#     micromamba create -f environment.yml
#     micromamba activate lockstep
#
# conda and mamba read the same file. It has the groups build, ccache, test and gdb of packages.list,
# without the optional wslay (WebSocket) and libjose (signed tokens), which conda-forge lacks.
name: lockstep
channels:
  - conda-forge
  - nodefaults
dependencies:
  # The toolchain. The sysroot has the oldest supported glibc.
  - binutils
  - ccache
  - gcc>=16
  - gxx>=16
  - meson
  - ninja
  - nodejs>=26
  - pkg-config
  - python
  - sysroot_linux-64=2.34
  # The libraries.
  - cli11
  - doctest
  - elfutils
  - flatbuffers
  - fmt
  - libboost-headers
  - libsqlite
  - liburing
  - nlohmann_json
  - openssl
  - tomlplusplus
  - xxhash
  - zstd
  # libdw.pc requires their pkg-config files.
  - liblzma-devel
  - zlib
  # ./dev test.
  - curl
  - gdb
  - pytest
