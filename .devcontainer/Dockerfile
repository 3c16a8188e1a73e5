# SPDX-License-Identifier: Apache-2.0
FROM debian:13
COPY packages.list /tmp/
RUN apt-get update -q \
    && awk '$1 ~ /^(build|ccache|npm|test|gdb)$/ {print $2}' /tmp/packages.list \
    | xargs apt-get install -q -y --no-install-recommends ca-certificates git sudo
RUN useradd --create-home --shell /bin/bash dev && echo 'dev ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/dev
