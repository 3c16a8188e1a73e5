# SPDX-License-Identifier: Apache-2.0
console_sources = files('command_process.cpp', 'console.cpp', 'jobs.cpp')

# Without the web files, a node serves an explanation in place of the console.
assets = files('no_assets.cpp')
console = get_option('console').require(has_typescript, error_message: 'the option typescript is off, or npm is missing')
if console.allowed()
  web = meson.current_build_dir() / 'web'
  installed = run_command(npm_install, meson.current_source_dir() / 'web', web, check: console.enabled())
  if installed.returncode() == 0
    import('fs').read('web/package-lock.json')  # Meson now configures again when this file changes.
    assets = custom_target(output: 'assets.cpp', depfile: 'assets.cpp.d',
      command: [find_program('node'), files('web/build.mjs'), npm_tools, web, '@OUTPUT@'])
  else
    warning('building without the web console, because npm failed:', installed.stderr())
  endif
endif
# A library of its own, so that adding the console to a build compiles nothing else again.
assets_lib = static_library('lockstep_assets', assets, dependencies: root_dep)
