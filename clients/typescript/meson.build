# SPDX-License-Identifier: Apache-2.0
# The client for web pages as one file. The web console uses the compiler and the bundler that are installed here.
npm_install = find_program('../../scripts/install/npm_install.sh')
npm_tools = meson.current_build_dir() / 'node_modules/.bin'
is_needed = not meson.is_subproject() or get_option('console').allowed()
has_typescript = is_needed and find_program('npm', required: get_option('typescript')).found()
if has_typescript
  installed = run_command(npm_install, meson.current_source_dir(), meson.current_build_dir(),
    check: get_option('typescript').enabled())
  has_typescript = installed.returncode() == 0
  if not has_typescript
    warning('building without the web console and lockstep-client.js, because npm failed:', installed.stderr())
  endif
endif

browser_client = []
if has_typescript and not meson.is_subproject()
  import('fs').read('package-lock.json')  # Meson now configures again when this file changes.
  browser_client = custom_target(output: 'lockstep-client.js', capture: true, build_always_stale: true,
    command: ['env', '-C', meson.current_source_dir(), npm_tools / 'esbuild', 'src/index.ts', '--bundle', '--format=esm',
      '--target=es2022', '--banner:js=// SPDX-License-Identifier: Apache-2.0'],
    install: true, install_dir: get_option('datadir') / 'lockstep', install_tag: 'devel')
endif
