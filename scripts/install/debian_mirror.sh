#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints the URL of the Debian mirror that apt uses on this machine. Fails if there is none.
apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Component: main' 2>/dev/null | grep -m 1 .
