# SPDX-License-Identifier: Apache-2.0
FROM gcc:16-trixie
COPY --from=node:26-trixie-slim /usr/local /usr/local
COPY packages.list /tmp/
RUN apt-get update -q \
    && awk '$1 ~ /^(build|ccache|test|gdb)$/ {print $2}' /tmp/packages.list \
    | xargs apt-get install -q -y --no-install-recommends ca-certificates git sudo
RUN useradd --create-home --shell /bin/bash dev && echo 'dev ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/dev
