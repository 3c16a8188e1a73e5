# SPDX-License-Identifier: Apache-2.0
installed_lib = static_library('lockstep', link_whole: tools_lib, install: true)
