# SPDX-License-Identifier: Apache-2.0
# Each C++ test file is also a program of its own, which ./dev test FILE builds. Its name is TEST-FILE, and it runs in the
# environment of that Meson test.
fs = import('fs')
foreach group : test_files
  foreach file : group['files']
    executable(group['test'] + '-' + fs.stem(file), file, kwargs: group['arguments'], build_by_default: false)
  endforeach
endforeach
