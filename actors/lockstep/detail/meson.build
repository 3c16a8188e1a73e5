# SPDX-License-Identifier: Apache-2.0
link_messages = custom_target('link_messages', input: 'group_link.fbs', kwargs: compile_schema,
  install: not meson.is_subproject(), install_dir: get_option('includedir') / 'lockstep/detail', install_tag: 'devel')
