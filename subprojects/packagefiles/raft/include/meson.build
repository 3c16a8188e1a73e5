# SPDX-License-Identifier: Apache-2.0
configure_file(input: 'raft.h.in', output: 'raft.h', configuration: {'enable_v0': 'no'})
