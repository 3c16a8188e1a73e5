# SPDX-License-Identifier: Apache-2.0
link_messages = custom_target('link_messages', input: 'group_link.fbs', kwargs: compile_schema,
  install: not meson.is_subproject(), install_dir: get_option('includedir') / 'lockstep/detail', install_tag: 'devel')

# The versions come from the headers, because some packages put another one in their pkg-config file.
fmt_version = cpp.get_define('FMT_VERSION', prefix: '#include <fmt/format.h>', dependencies: fmt_dep).to_int()
versions = {'FMT_MAJOR': fmt_version / 10000, 'FMT_MINOR': (fmt_version / 100) % 100}
versions += {'LIBSTDCXX': cpp.get_define('_GLIBCXX_RELEASE', prefix: '#include <version>')}
foreach part : ['MAJOR', 'MINOR', 'REVISION']
  versions += {part: cpp.get_define('FLATBUFFERS_VERSION_' + part, prefix: '#include <flatbuffers/base.h>',
    dependencies: flatbuffers_dep)}
endforeach
configure_file(input: 'library_versions.hpp.in', output: 'library_versions.hpp', configuration: versions,
  install: not meson.is_subproject(), install_dir: get_option('includedir') / 'lockstep/detail', install_tag: 'devel')
